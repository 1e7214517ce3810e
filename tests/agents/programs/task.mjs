// Runs the task of task.py with the official TypeScript client. Usage: task.mjs http|stdio TABLE
import { Client, StreamableHTTPClientTransport } from "@modelcontextprotocol/client";
import { StdioClientTransport } from "@modelcontextprotocol/client/stdio";

const [transport, table] = process.argv.slice(2);
const { env } = process;
const show = (value) => console.log(JSON.stringify(value));

async function connect() {
  const client = new Client({ name: "test", version: "1" });
  const requestInit = { headers: { Authorization: `Bearer ${env.WRIT_TOKEN_AGENT}` } };
  await client.connect(transport === "stdio"
    ? new StdioClientTransport({ command: env.WRIT_BINARY, args: ["mcp"], env })
    : new StreamableHTTPClientTransport(new URL(env.WRIT_MCP_URL), { requestInit }));
  return client;
}

let client = await connect();
let result;
show((await client.listTools()).tools.map((tool) => tool.name));
for (const [name, args] of [["databases", {}], ["describe", { search: table }], ["query", { sql: `SELECT count(*) FROM ${table}` }],
  ["query", { sql: `DROP TABLE ${table}` }], ["propose_change", { sql: `DELETE FROM ${table}` }]]) {
  result = (await client.callTool({ name, arguments: args })).structuredContent;
  show(result);
}
await client.close();
client = await connect();
while (["waiting", "running"].includes(result.status)) {
  result = (await client.callTool({ name: "wait", arguments: { handle: result.handle } })).structuredContent;
}
show(result);
await client.close();
