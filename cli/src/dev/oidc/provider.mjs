// The sample identity provider of `writ dev --oidc`. It asks for no password, so never expose it.
//
// It reads users.json for every request: edit that file to change a user's groups, or to remove a user.
// SIGHUP rotates the signing key. Logins are kept in memory and end when the process stops.

import { generateKeyPairSync, randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { text } from "node:stream/consumers";
import Provider from "oidc-provider";
import { createMemoryAdapter } from "oidc-provider/lib/adapters/memory_adapter.js";

const issuer = process.argv[2];
const cookieKeys = [randomUUID()];
// A rotation creates a new provider, which must keep the logins.
const adapter = createMemoryAdapter();
const SCOPES = "openid email profile groups offline_access";
const DAY = 24 * 60 * 60;

const users = () => JSON.parse(readFileSync(new URL("users.json", import.meta.url), "utf8"));
const escape = (value) => String(value).replace(/[&<>"']/g, (letter) => `&#${letter.charCodeAt(0)};`);

const page = (title, body) => `<!doctype html><html lang="en"><meta charset="utf-8">
<meta name="viewport" content="width=device-width"><meta name="color-scheme" content="light dark">
<title>${title}</title>
<style>
  body { font: 1rem/1.4 system-ui; max-width: 24rem; margin: 12vh auto; padding: 0 1rem }
  h1 { font-size: 1.5rem }
  button, input[type=text] { box-sizing: border-box; width: 100%; margin: .5rem 0 0; padding: .7rem 1rem; font: inherit;
    text-align: left; border: 1px solid #8886; border-radius: .5rem; background: none }
  button:hover { background: #8882; cursor: pointer }
  small { display: block; opacity: .75 }
</style>
<small>Example Corp: the sample identity provider of writ dev</small><h1>${title}</h1>${body}`;

function loginPage() {
  const buttons = Object.entries(users()).map(([id, user]) =>
    `<button name="account" value="${escape(id)}">${escape(user.name)}
       <small>${escape([user.email, ...(user.groups ?? [])].join(" · "))}</small></button>`);
  return page("Choose a user", `<form method="post">
    <label><input type="checkbox" name="mfa"> With a second factor</label>${buttons.join("")}</form>`);
}

function createProvider() {
  const key = generateKeyPairSync("rsa", { modulusLength: 2048 }).privateKey.export({ format: "jwk" });
  const show = (title, body) => (context, ...values) => { context.body = page(title, body(...values)); };
  return new Provider(issuer, {
    adapter,
    jwks: { keys: [{ ...key, kid: randomUUID() }] },
    cookies: { keys: cookieKeys },
    clients: [{
      client_id: "writ",
      application_type: "native",
      token_endpoint_auth_method: "none",
      redirect_uris: ["http://127.0.0.1:8765/callback", ...process.argv.slice(3)],
      grant_types: ["authorization_code", "refresh_token", "urn:ietf:params:oauth:grant-type:device_code"],
    }],
    claims: {
      openid: ["sub", "auth_time", "acr", "amr"],
      email: ["email", "email_verified"],
      profile: ["name"],
      groups: ["groups"],
    },
    acrValues: ["one-factor", "two-factors"],
    findAccount(_, sub) {
      const user = users()[sub];
      return user && { accountId: sub, claims: () => ({ sub, email_verified: true, ...user }) };
    },
    // A company's own applications need no consent page, and always get a refresh token.
    async loadExistingGrant({ oidc }) {
      const grant = new oidc.provider.Grant({ clientId: oidc.client.clientId, accountId: oidc.session.accountId });
      grant.addOIDCScope(SCOPES);
      await grant.save();
      return grant;
    },
    issueRefreshToken: () => true,
    expiresWithSession: () => false,
    ttl: { AccessToken: 600, IdToken: 600, DeviceCode: 600, Interaction: 600, Grant: DAY, RefreshToken: DAY, Session: DAY },
    renderError: show("The login failed", (error) => `<p>${escape(error.error_description ?? error.error)}</p>`),
    features: {
      devInteractions: { enabled: false },
      deviceFlow: {
        enabled: true,
        userCodeInputSource: show("Enter the code from your terminal",
          (form) => `${form}<button form="op.deviceInputForm">Continue</button>`),
        userCodeConfirmSource: show("Does your terminal show this code?",
          (form, _client, _device, code) => `<h2>${escape(code)}</h2>${form}<button form="op.deviceConfirmForm">Yes, continue</button>`),
        successSource: show("You are logged in", () => "<p>You can close this tab.</p>"),
      },
    },
  });
}

async function interact(request, response) {
  const { prompt } = await provider.interactionDetails(request, response);
  if (prompt.name === "consent") return provider.interactionFinished(request, response, { consent: {} });
  if (request.method !== "POST") return response.setHeader("content-type", "text/html").end(loginPage());
  const form = new URLSearchParams(await text(request));
  const factors = form.has("mfa") ? { acr: "two-factors", amr: ["pwd", "otp", "mfa"] } : { acr: "one-factor", amr: ["pwd"] };
  // A provider can report a login from earlier in the day. `age` is that login's age in seconds.
  const ts = Math.floor(Date.now() / 1000) - Number(form.get("age") ?? 0);
  // Finishing the consent here too spares native clients the consent step.
  const result = { login: { accountId: form.get("account"), ts, ...factors }, consent: {} };
  return provider.interactionFinished(request, response, result);
}

let provider = createProvider();
process.on("SIGHUP", () => { provider = createProvider(); });

const { hostname, port } = new URL(issuer);
createServer((request, response) => {
  if (!request.url.startsWith("/interaction/")) return provider.callback()(request, response);
  return interact(request, response).catch((error) =>
    response.writeHead(400, { "content-type": "text/html" }).end(page("The login failed", `<p>${escape(error.message)}</p>`)));
}).listen(port, hostname);
