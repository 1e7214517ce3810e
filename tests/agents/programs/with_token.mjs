// Forwards requests to the MCP server and adds a token, which the conformance suite cannot send.
// Usage: with_token.mjs PORT
import http from "node:http";

const { WRIT_MCP_URL, WRIT_TOKEN_AGENT } = process.env;
const own = `http://127.0.0.1:${process.argv[2]}`;
http.createServer((request, response) => {
  const headers = { ...request.headers, authorization: `Bearer ${WRIT_TOKEN_AGENT}` };
  if (headers.origin === own) headers.origin = new URL(WRIT_MCP_URL).origin;
  request.pipe(http.request(WRIT_MCP_URL, { method: request.method, headers }, (reply) => {
    reply.pipe(response.writeHead(reply.statusCode, reply.headers));
  }));
}).listen(process.argv[2], "127.0.0.1");
