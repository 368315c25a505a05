// Usage: node build.mjs NAME OUTPUT
//
// Bundles the application in src/NAME into the directory OUTPUT. bundle.py runs this script.
// An application has the entry point main.tsx and the page index.html. In the page, the comment
// `<!-- assets -->` is replaced by the tags that load the bundle.
import { existsSync, mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { basename, join } from "node:path";
import { gzipSync } from "node:zlib";
import { build } from "esbuild";

const [name, output] = process.argv.slice(2);
const NOTICES = "third-party-notices.txt";
const entry = `src/${name}/main.tsx`;

const { metafile, outputFiles } = await build({
  entryPoints: [entry],
  outdir: join(output, "assets"),
  entryNames: `${name}-[hash]`,
  chunkNames: "[name]-[hash]",
  bundle: true,
  splitting: true,
  minify: true,
  format: "esm",
  target: ["es2022", "chrome111", "firefox115", "safari16.4"],
  legalComments: "none",
  banner: { js: `/* The licenses of the bundled libraries are in ../${NOTICES}. */` },
  metafile: true,
  write: false,
  logLevel: "warning",
});

/** Return the name, the version and the license text of the package in `directory`. */
function notice(directory) {
  const { name, version, license } = JSON.parse(readFileSync(join(directory, "package.json")));
  const file = readdirSync(directory).find((one) => /^(licen[sc]e|copying)/i.test(one));
  if (!file) throw new Error(`The package ${name} has no license file, so it cannot be bundled.`);
  const title = `${name} ${version}${license ? ` (${license})` : ""}`;
  return `${title}\n${"=".repeat(title.length)}\n\n${readFileSync(join(directory, file), "utf8").trim()}\n`;
}

const outputs = Object.entries(metafile.outputs);
const packages = outputs
  .flatMap(([, { inputs }]) => Object.keys(inputs))
  .flatMap((path) => path.match(/^.*node_modules\/(?:@[^/]+\/)?[^/]+/) ?? []);
const [script, { cssBundle }] = outputs.find(([, { entryPoint }]) => entryPoint === entry);
// The URLs are relative, so that a proxy can serve the application under any path.
const tags = [
  cssBundle ? `<link rel="stylesheet" href="assets/${basename(cssBundle)}">` : "",
  `<script type="module" src="assets/${basename(script)}"></script>`,
];

if (existsSync(output)) rmSync(output, { recursive: true });
mkdirSync(join(output, "assets"), { recursive: true });
for (const { path, contents } of outputFiles) {
  writeFileSync(path, contents);
  writeFileSync(`${path}.gz`, gzipSync(contents, { level: 9 }));
}
writeFileSync(join(output, NOTICES), [...new Set(packages)].sort().map(notice).join("\n\n"));
const page = readFileSync(`src/${name}/index.html`, "utf8");
writeFileSync(join(output, "index.html"), page.replace("<!-- assets -->", tags.join("")));
