// Signs in with a token, with a link, or at an OIDC provider (the authorization code flow with PKCE).
import { ApiError, checked, Client, problemOf } from "../shared/client";
import type { Me } from "../shared/types";
import { load, save } from "./storage";

/** The console's own URL. It is also the gateway's base URL and the OIDC redirect URI. */
const HOME = location.origin + location.pathname;
const RENEW_MS = 60_000;

export interface Provider {
  issuer: string;
  client_id: string;
  /** The audience that the gateway expects. It is usually the client ID. */
  audience: string;
}

interface Credentials {
  token: string;
  renewal?: { provider: Provider; refresh_token: string };
}

interface PendingSignIn {
  provider: Provider;
  state: string;
  nonce: string;
  verifier: string;
  /** The route that the user had opened. A redirect URI cannot have a fragment. */
  hash: string;
}

type Tokens = Partial<Record<"id_token" | "access_token" | "refresh_token", string>>;

export interface Session {
  client: Client;
  me: Me;
  /** Forget the token. */
  end(): void;
}

function failure(detail: string): ApiError {
  const title = "Sign-in failed";
  return new ApiError({ title, status: 401, detail, code: "UNAUTHENTICATED", retryable: false });
}

/** Return the claims of a JWT without verifying it. Any other token has no claims. */
function claimsOf(token = ""): { aud?: string | string[]; exp?: number; nonce?: string } {
  try {
    const payload = atob(token.split(".")[1]!.replaceAll("-", "+").replaceAll("_", "/"));
    const bytes = Uint8Array.from(payload, (byte) => byte.charCodeAt(0));
    return JSON.parse(new TextDecoder().decode(bytes)) ?? {};
  } catch {
    return {};
  }
}

function base64url(bytes: Uint8Array): string {
  const text = btoa(String.fromCharCode(...bytes));
  return text.replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "");
}

const randomString = () => base64url(crypto.getRandomValues(new Uint8Array(32)));

/** Send a request that the gateway relays to the provider. */
async function relay<T>(step: string, provider: Provider, grant?: object): Promise<T> {
  const { issuer, audience, client_id } = provider;
  const response = await fetch(new URL(`sign-in/${step}`, HOME), {
    method: "POST",
    headers: { "content-type": "application/json" },
    body: JSON.stringify({ issuer, audience, grant: grant && { client_id, ...grant } }),
  });
  return (await checked(response)).json();
}

function credentialsOf(provider: Provider, tokens: Tokens): Credentials {
  const { access_token, id_token, refresh_token } = tokens;
  const token = [access_token, id_token].find((one) =>
    [claimsOf(one).aud].flat().includes(provider.audience),
  );
  if (!token) {
    throw failure(
      `${provider.issuer} issued no JWT for the audience ${provider.audience}. ` +
        "Ask an operator for the sign-in link.",
    );
  }
  return { token, renewal: refresh_token ? { provider, refresh_token } : undefined };
}

/** Check the credentials at the gateway, and store them for this tab. */
async function open(credentials: Credentials): Promise<Session> {
  let renewing: Promise<void> | undefined;
  let hasEnded = false;
  const remainingMs = () => (claimsOf(credentials.token).exp ?? Infinity) * 1000 - Date.now();

  async function renew({ provider, refresh_token }: NonNullable<Credentials["renewal"]>) {
    try {
      const grant = { grant_type: "refresh_token", refresh_token };
      const tokens = await relay<Tokens>("token", provider, grant);
      credentials = credentialsOf(provider, { refresh_token, ...tokens });
      if (!hasEnded) save("sessionStorage", "credentials", credentials);
    } catch (error) {
      if (remainingMs() <= 0) throw error;
    }
  }

  const client = new Client(HOME, async () => {
    if (credentials.renewal && remainingMs() < RENEW_MS) {
      // Requests share one renewal, because many providers accept a refresh token only once.
      await (renewing ??= renew(credentials.renewal).finally(() => (renewing = undefined)));
    }
    return credentials.token;
  });
  const me = await client.me();
  save("sessionStorage", "credentials", credentials);
  const end = () => {
    hasEnded = true;
    save("sessionStorage", "credentials", null);
  };
  return { client, me, end };
}

export async function signInWithToken(token: string): Promise<Session> {
  if (!/^[ -~]+$/.test(token)) {
    throw failure("The token is empty or has an invalid character. Copy the token again.");
  }
  return open({ token });
}

/** Return the provider in the sign-in link, or else the one that this browser used last. */
export function suggestedProvider(): Provider | null {
  const fields = new URLSearchParams(location.search);
  const [issuer, client_id] = [fields.get("issuer"), fields.get("client_id")];
  if (!issuer || !client_id) return load("localStorage", "provider");
  return { issuer, client_id, audience: fields.get("audience") ?? client_id };
}

/** Navigate to the provider's sign-in page. The provider later redirects to the console. */
export async function startSingleSignOn(provider: Provider): Promise<void> {
  if (!isSecureContext) throw failure("Single sign-on needs HTTPS. Open the console over HTTPS.");
  const start = await relay<{ authorization_endpoint: string }>("start", provider);
  const [state, nonce, verifier] = [randomString(), randomString(), randomString()];
  const pending: PendingSignIn = { provider, state, nonce, verifier, hash: location.hash };
  save("sessionStorage", "pending", pending);
  const challenge = await crypto.subtle.digest("SHA-256", new TextEncoder().encode(verifier));
  const fields = {
    response_type: "code",
    client_id: provider.client_id,
    redirect_uri: HOME,
    scope: "openid profile email",
    state,
    nonce,
    code_challenge: base64url(new Uint8Array(challenge)),
    code_challenge_method: "S256",
    ...(provider.audience !== provider.client_id && { audience: provider.audience }),
  };
  const url = new URL(start.authorization_endpoint);
  for (const [name, value] of Object.entries(fields)) url.searchParams.set(name, value);
  location.assign(url);
}

async function finishSingleSignOn(fields: URLSearchParams): Promise<Session> {
  const pending = load<PendingSignIn>("sessionStorage", "pending");
  save("sessionStorage", "pending", null);
  history.replaceState(null, "", HOME + (pending?.hash ?? ""));
  const mismatch = failure("The response does not belong to a sign-in in this tab. Sign in again.");
  if (!pending || fields.get("state") !== pending.state) throw mismatch;
  const { provider, verifier, nonce } = pending;
  if ((fields.get("iss") ?? provider.issuer) !== provider.issuer) throw mismatch; // RFC 9207
  if (fields.has("error")) {
    const reason = fields.get("error_description") ?? fields.get("error");
    throw failure(`${provider.issuer} rejected the sign-in: ${reason}`);
  }
  const tokens = await relay<Tokens>("token", provider, {
    grant_type: "authorization_code",
    code: fields.get("code") ?? "",
    code_verifier: verifier,
    redirect_uri: HOME,
  });
  if (claimsOf(tokens.id_token).nonce !== nonce) throw mismatch;
  const session = await open(credentialsOf(provider, tokens));
  save("localStorage", "provider", provider);
  return session;
}

/** Exchange the code of a link from `accel-dask open` for a token. A code works only once. */
async function signInWithLink(code: string): Promise<Session> {
  history.replaceState(null, "", HOME + location.hash);
  const request = { method: "POST", headers: { "x-sign-in-code": encodeURIComponent(code) } };
  const response = await checked(await fetch(new URL("sign-in/redeem", HOME), request));
  return open({ token: (await response.json()).token });
}

/** Finish a sign-in, or resume the tab's session. Return null if there is neither. */
export async function resume(): Promise<Session | null> {
  const fields = new URLSearchParams(location.search);
  if (fields.has("state")) return finishSingleSignOn(fields);
  if (fields.has("link")) return signInWithLink(fields.get("link")!);
  const credentials = load<Credentials>("sessionStorage", "credentials");
  try {
    return credentials && (await open(credentials));
  } catch (error) {
    if (problemOf(error).status === 401) save("sessionStorage", "credentials", null);
    throw error;
  }
}
