// Serves the OpenID provider of the dashboard's tests. The working directory has its certificate.
import { readFileSync } from "node:fs";
import https from "node:https";
import { provider } from "../../dashboard/login/provider.mjs";

const tls = { key: readFileSync("web.key"), cert: readFileSync("web.pem") };
https.createServer(tls, provider("https://10.0.0.9:9443", { gitea: "https://10.0.0.4:8443/.login/callback" })).listen(9443);
