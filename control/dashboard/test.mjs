// Runs the tests in app/. They import TypeScript, which Node.js cannot run, so they are bundled first.
import { spawnSync } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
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
const { status } = spawnSync(process.execPath, ["--test", directory], { cwd: absWorkingDir, stdio: "inherit" });
rmSync(directory, { recursive: true });
process.exitCode = status ?? 1;
