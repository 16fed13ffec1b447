// Runs the tests in app/. They import TypeScript, which Node.js cannot run, so they are bundled first.
import { spawnSync } from "node:child_process";
import { mkdtempSync, readdirSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { build } from "esbuild";

const directory = mkdtempSync(join(tmpdir(), "meshstore-dashboard-test-"));
const absWorkingDir = new URL(".", import.meta.url).pathname;
await build({
  absWorkingDir,
  entryPoints: ["app/**/*.test.mjs"],
  outdir: directory,
  outExtension: { ".js": ".test.mjs" },
  bundle: true,
  format: "esm",
  platform: "node",
  jsx: "automatic",
  jsxImportSource: "preact",
  logLevel: "warning",
});
// Node.js 22 no longer takes a directory after --test.
const files = readdirSync(directory, { recursive: true })
  .filter((file) => file.endsWith(".test.mjs"))
  .map((file) => join(directory, file));
const { status } = spawnSync(process.execPath, ["--test", ...files], { cwd: absWorkingDir, stdio: "inherit" });
rmSync(directory, { recursive: true });
process.exitCode = status ?? 1;
