// Responds on port 8080 with "node", and the response of the URL in its argument.
import { createServer } from "node:http";

createServer(async (_, out) => {
  out.end("node " + (await fetch(process.argv[2]).then((next) => next.text(), String)));
}).listen(8080);
