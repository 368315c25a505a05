// Runs oidc-provider with its development login pages, and prints the issuer URL.
// The arguments are the directory of the npm packages, and optionally the redirect URIs.
// Each line of input is a list of key IDs. The first key signs, and the others remain published.
import { generateKeyPairSync } from "node:crypto";
import { createServer } from "node:http";
import { createRequire } from "node:module";
import { createInterface } from "node:readline";

const path = createRequire(`${process.argv[2]}/`).resolve("oidc-provider");
const { default: Provider } = await import(path);
console.info = console.error; // Keep the provider's notices out of the output.

const redirectUris = process.argv.slice(3);
const keys = {};
function key(kid) {
  const generate = () => generateKeyPairSync("rsa", { modulusLength: 2048 }).privateKey;
  return (keys[kid] ??= { ...generate().export({ format: "jwk" }), kid, use: "sig" });
}

let handle;
const server = createServer((request, response) => handle(request, response));
await new Promise((resolve) => server.listen(0, "127.0.0.1", resolve));
const issuer = `http://127.0.0.1:${server.address().port}`;

// The providers of one process share their storage, so refresh tokens survive a rotation.
for await (const line of createInterface({ input: process.stdin })) {
  handle = new Provider(issuer, {
    jwks: { keys: line.split(" ").map(key) },
    clients: [{
      client_id: "accel",
      token_endpoint_auth_method: "none",
      grant_types: [
        "urn:ietf:params:oauth:grant-type:device_code",
        "refresh_token",
        ...(redirectUris.length ? ["authorization_code"] : []),
      ],
      response_types: redirectUris.length ? ["code"] : [],
      redirect_uris: redirectUris,
    }],
    features: { deviceFlow: { enabled: true }, revocation: { enabled: true } },
    claims: { openid: ["sub"], profile: ["groups"], email: ["email"] },
    conformIdTokenClaims: false,
    cookies: { keys: ["only for tests"] },
    issueRefreshToken: () => true,
    findAccount: (_, sub) => ({
      accountId: sub,
      claims: () => ({ sub, email: `${sub}@example.com`, groups: ["analysts"] }),
    }),
  }).callback();
  console.log(issuer);
}
process.exit();
