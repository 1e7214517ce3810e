// The query page: syntax colors in the editor, and runs without a reload. It uses the functions of console.js.
"use strict";

(() => {
  const form = document.getElementById("editor");
  if (!form) return;
  const POLL_MS = 500;
  const COLORED_CHARS_MAX = 20_000;
  const input = form.elements.sql;
  const editor = form.querySelector(".editor");
  const keywords = new Set(editor.dataset.keywords.split(" "));

  // ---- editor ----------------------------------------------------------------------------------------------------------

  const TOKEN = /(--.*|\/\*[^]*?(?:\*\/|$))|('[^']*'?)|"[^"]*"?|`[^`]*`?|(\d+(?:\.\d+)?\b)|[\w$]+|[^]/g;

  // The text area is transparent, and lies over a colored copy of its text.
  function paint() {
    const parts = [""];
    for (const [text, comment, string, number] of input.value.slice(0, COLORED_CHARS_MAX).matchAll(TOKEN)) {
      const kind = comment ? "comment" : string ? "string" : number ? "literal" : keywords.has(text.toLowerCase()) && "keyword";
      if (kind) parts.push(Object.assign(document.createElement("span"), { className: kind, textContent: text }), "");
      else parts[parts.length - 1] += text;
    }
    editor.firstElementChild.replaceChildren(...parts, `${input.value.slice(COLORED_CHARS_MAX)}\n`);
  }

  // Inserts text so that Undo takes it back.
  function insert(text) {
    if (!document.execCommand("insertText", false, text)) input.setRangeText(text, input.selectionStart, input.selectionEnd, "end");
    paint();
  }

  input.addEventListener("input", paint);
  input.addEventListener("keydown", (event) => {
    if (event.key !== "Enter" || event.isComposing) return;
    event.preventDefault();
    if (event.ctrlKey || event.metaKey) return event.repeat || form.requestSubmit();
    const before = input.value.slice(0, input.selectionStart);
    insert(`\n${before.slice(before.lastIndexOf("\n") + 1).match(/^[ \t]*/)[0]}`);
  });
  // Choosing another database loads a new page. The text goes along, in this tab only.
  const DRAFT_KEY = "writ-draft";
  input.value ||= sessionStorage.getItem(DRAFT_KEY) ?? "";
  sessionStorage.removeItem(DRAFT_KEY);
  document.querySelector("select[name=database]")?.addEventListener("change", () => sessionStorage.setItem(DRAFT_KEY, input.value));
  editor.classList.add("colored");
  paint();

  // ---- runs ------------------------------------------------------------------------------------------------------------

  const result = () => document.querySelector("#result > section");
  let latest = 0;
  let isSending = false;

  async function load(url, options) {
    const response = await fetch(url, { ...options, signal: AbortSignal.timeout(LOAD_TIMEOUT_MS) });
    const page = new DOMParser().parseFromString(await response.text(), "text/html");
    localize(page);
    return page;
  }

  function showProblem(text) {
    const region = document.getElementById("result");
    region.dataset.version = "";
    region.replaceChildren(Object.assign(document.createElement("p"), { className: "notice bad", role: "alert", textContent: text }));
  }

  // Shows a run, and follows it until it ends or another run takes its place. An error never replaces the editor.
  async function follow(url, options) {
    const turn = ++latest;
    const page = await load(url, options).catch(() => null);
    if (turn !== latest) return;
    if (page?.getElementById("result")) {
      for (const id of ["result", "history"]) replace(document.getElementById(id), page.getElementById(id));
      tick();
      history.replaceState(null, "", result().dataset.url);
      announce(result().querySelector(".state").textContent);
    } else if (options || page?.querySelector(".sign-in")) {
      const reason = page?.querySelector(".empty p")?.textContent;
      return showProblem(reason ?? "The console did not answer, or you are signed out. Reload the page, and check the history before you run the statement again.");
    } else {
      announce("Connection lost. The statement continues.", true);
    }
    pollLater(turn);
  }

  function pollLater(turn) {
    if (!result() || !("running" in result().dataset)) return;
    setTimeout(() => turn === latest && follow(`${result().dataset.url}?part=result`), POLL_MS);
  }

  document.addEventListener("submit", async (event) => {
    const sent = event.target;
    if (!("run" in sent.dataset)) return;
    event.preventDefault();
    if (isSending) return;
    const body = new URLSearchParams(new FormData(sent, event.submitter));
    const selection = input.value.slice(input.selectionStart, input.selectionEnd);
    if (sent === form && selection.trim()) body.set("sql", selection);
    if (event.submitter?.name === "sql" && (!input.value.trim() || input.value === input.dataset.generated)) {
      input.value = input.dataset.generated = event.submitter.value;
      paint();
    }
    body.set("part", "result");
    body.set("nonce", crypto.getRandomValues(new Uint32Array(4)).join());
    isSending = true;
    main().setAttribute("aria-busy", "true");
    await follow(sent.action, { method: "POST", body });
    main().removeAttribute("aria-busy");
    isSending = false;
    if (sent !== form) document.getElementById("result").scrollIntoView({ block: "nearest" });
  });
  pollLater(latest);

  // ---- schema browser --------------------------------------------------------------------------------------------------

  const search = document.getElementById("table-search");
  let searchTimer = 0;
  async function findTables() {
    const text = search.elements.search.value;
    const page = await load(`/query?${new URLSearchParams(new FormData(search))}&part=schema`).catch(() => null);
    const fresh = page?.getElementById("tables");
    if (fresh && text === search.elements.search.value) replace(document.getElementById("tables"), fresh);
  }
  search.addEventListener("input", () => {
    clearTimeout(searchTimer);
    searchTimer = setTimeout(findTables, 300);
  });
  search.addEventListener("submit", (event) => (event.preventDefault(), findTables()));
})();
