// Signs in with a login key that this browser keeps and cannot export. It uses the clock of console.js.
"use strict";

(() => {
  const ALGORITHM = "Ed25519";
  const problem = document.getElementById("sign-in-error");

  const base64url = (bytes) => btoa(String.fromCharCode(...new Uint8Array(bytes))).replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "");
  const utf8 = (text) => new TextEncoder().encode(text);

  // Runs `action` on the stored keys, which are named by their principals. Resolves once the transaction is complete.
  function withKeys(action) {
    return new Promise((resolve, reject) => {
      const opening = indexedDB.open("writ");
      opening.onupgradeneeded = () => opening.result.createObjectStore("logins", { keyPath: "principal" });
      opening.onerror = () => reject(opening.error);
      opening.onsuccess = () => {
        const transaction = opening.result.transaction("logins", "readwrite");
        const request = action(transaction.objectStore("logins"));
        transaction.oncomplete = () => resolve(request.result);
        transaction.onabort = () => reject(transaction.error);
        opening.result.close();
      };
    });
  }

  async function post(path, body) {
    const response = await fetch(path, { method: "POST", headers: { "content-type": "application/json" }, body: JSON.stringify(body) });
    const reply = await response.json().catch(() => ({ error: "The console did not answer. Try again." }));
    if (reply.error) throw new Error(reply.error);
    return reply;
  }

  // Starts a session, and returns its principal.
  const send = async (credential) => (await post("/login/key", credential)).principal;

  async function acceptInvitation(invitation) {
    // An invitation works once, so anything that this browser cannot do must fail before it is used.
    const { publicKey, privateKey } = await Promise.resolve()
      .then(() => withKeys((keys) => keys.count()))
      .then(() => crypto.subtle.generateKey(ALGORITHM, false, ["sign"]))
      .catch(() => { throw new Error("This browser cannot store a login key. Update it, or use another one."); });
    const signature = base64url(await crypto.subtle.sign(ALGORITHM, privateKey, utf8(`writ invitation ${invitation.split(".")[0]}`)));
    const principal = await send({ kind: "invitation", invitation, signature, public_key: base64url(await crypto.subtle.exportKey("raw", publicKey)) });
    await withKeys((keys) => keys.put({ principal, privateKey }));
    location.replace("/");
  }

  async function signIn({ principal, privateKey }, next) {
    const claims = { purpose: "login", sub: principal, iat: Math.floor((Date.now() + clockOffsetMs) / 1000), jti: crypto.randomUUID() };
    const signed = [{ alg: "EdDSA", kid: "login" }, claims].map((it) => base64url(utf8(JSON.stringify(it)))).join(".");
    await send({ kind: "proof", principal, proof: `${signed}.${base64url(await crypto.subtle.sign(ALGORITHM, privateKey, utf8(signed)))}` });
    location.replace(location.origin + next);
  }

  async function attempt(button, work) {
    [button.disabled, problem.hidden] = [true, true];
    try {
      await work();
    } catch (error) {
      [button.disabled, problem.hidden, problem.textContent] = [false, false, error.message];
    }
  }

  function actionButton(className, textContent, work) {
    const button = Object.assign(document.createElement("button"), { className, textContent });
    button.onclick = () => attempt(button, work);
    return button;
  }

  async function listSavedLogins(list) {
    const logins = await withKeys((keys) => keys.getAll());
    list.hidden = logins.length === 0;
    list.replaceChildren(...logins.flatMap((login) => {
      const name = login.principal.replace(/^user:/, "");
      const forget = async () => {
        if (confirm(`${name} will need a new invitation to sign in with this browser.`)) await withKeys((keys) => keys.delete(login.principal));
        await listSavedLogins(list);
      };
      return [actionButton("primary", `Continue as ${name}`, () => signIn(login, list.dataset.next)), actionButton("small", `Remove ${name} from this browser`, forget)];
    }));
  }

  const list = document.getElementById("saved-logins");
  // A browser without storage has no keys to list.
  if (list) listSavedLogins(list).catch(() => {});

  const form = document.getElementById("invitation");
  if (!form) return;
  const field = form.elements.invitation;
  const button = form.querySelector("button");
  const account = document.getElementById("invited-account");
  // The field also takes the whole link.
  const enteredInvitation = () => field.value.split("#").at(-1).trim();
  // The invitation whose account the page shows. No other one can be accepted.
  let namedInvitation = null;

  async function nameAccount() {
    const invitation = enteredInvitation();
    const reply = await post("/login/invited", { invitation });
    if (invitation === enteredInvitation()) {
      const [name, issuer] = [reply.principal, reply.issued_by].map((id) => id.replace(/^user:/, ""));
      const strong = Object.assign(document.createElement("strong"), { textContent: name });
      account.replaceChildren("This invitation is for the account ", strong, `, and was issued by ${issuer}. Accept it only if that account is yours.`);
      account.hidden = false;
      namedInvitation = invitation;
    }
    button.disabled = false;
  }

  function readInvitationFromAddress() {
    if (!location.hash || location.hash === "#main") return;
    field.value = location.hash.slice(1);
    history.replaceState(null, "", location.pathname);
    account.hidden = true;
    attempt(button, nameAccount);
  }
  addEventListener("hashchange", readInvitationFromAddress);
  readInvitationFromAddress();

  field.oninput = (event) => {
    account.hidden = true;
    // A typed invitation is looked up when the form is submitted, and not for each letter.
    if (event.inputType === "insertFromPaste") attempt(button, nameAccount);
  };
  form.onsubmit = (event) => {
    event.preventDefault();
    const isNamed = !account.hidden && namedInvitation === enteredInvitation();
    attempt(button, isNamed ? () => acceptInvitation(namedInvitation) : nameAccount);
  };
})();
