// Adds live updates, local times and countdowns. Every page also works without this script.
"use strict";

const STREAM_SILENCE_MS = 10_000;
const HIDDEN_INBOX_REFRESH_MS = 15_000;
const RETRY_MS = 3_000;
const LOAD_TIMEOUT_MS = 45_000;

const main = () => document.getElementById("main");
const statusLine = document.getElementById("status");

// ---- times ---------------------------------------------------------------------------------------------------------

const TIME = { hour: "2-digit", minute: "2-digit", second: "2-digit", hourCycle: "h23" };
const DATE = { month: "short", day: "numeric" };
// Countdowns follow the server's clock, which decides when a request expires.
let clockOffsetMs = Number(main().dataset.now) - Date.now();

function localize(root) {
  for (const element of root.querySelectorAll("time:not(.local)")) {
    const at = new Date(element.dateTime);
    const year = at.getFullYear() === new Date().getFullYear() ? {} : { year: "numeric" };
    element.title = element.textContent;
    element.textContent = at.toLocaleString(undefined, { ...year, ...DATE, ...TIME });
    element.classList.add("local");
  }
}

// The server reads and writes search fields in UTC. They are shown in the same zone as every other time.
function localizeFields() {
  const zone = document.getElementById("time-zone");
  if (zone) zone.textContent = `Times in ${Intl.DateTimeFormat().resolvedOptions().timeZone}`;
  for (const field of document.querySelectorAll("input[type=datetime-local]")) {
    const utc = field.defaultValue;
    const at = new Date(`${utc}Z`);
    if (utc) field.value = new Date(at - at.getTimezoneOffset() * 60_000).toISOString().slice(0, 19);
    const shown = field.value;
    field.labels[0].textContent = field.labels[0].textContent.replace(" (UTC)", "");
    // An hour that daylight saving time repeats keeps its meaning unless it is edited.
    const sent = () => (field.value === shown ? utc : field.value && new Date(field.value).toISOString().slice(0, 19));
    field.form.addEventListener("formdata", ({ formData }) => formData.set(field.name, sent()));
  }
}

function tick() {
  for (const element of document.querySelectorAll("[data-deadline]")) {
    const seconds = Math.floor((Number(element.dataset.deadline) - Date.now() - clockOffsetMs) / 1000);
    const minutes = Math.floor(seconds / 60);
    if (seconds < 0) element.textContent = "time is up";
    else if (minutes < 1) element.textContent = `${seconds} s left`;
    else if (minutes < 60) element.textContent = `${minutes} min left`;
    else element.textContent = `${Math.floor(minutes / 60)} h ${minutes % 60} min left`;
  }
}

// ---- updating the page ---------------------------------------------------------------------------------------------

const FOCUSABLE = "a, button, summary, input, select, [tabindex]";

// Replaces an element if it has changed. Keeps the focus, the scroll positions, the selection and the open sections.
function replace(old, fresh) {
  if (old.dataset.version === fresh.dataset.version) return;
  const active = old.contains(document.activeElement) ? document.activeElement : null;
  const position = [...old.querySelectorAll(FOCUSABLE)].indexOf(active);
  const scrolled = [...old.querySelectorAll(".scroll")].map((it) => it.scrollLeft);
  for (const open of old.querySelectorAll("details[open][id]")) fresh.querySelector(`#${open.id}`)?.setAttribute("open", "");
  const checked = new Set([...old.querySelectorAll("[name]:checked")].map((it) => `${it.name}=${it.value}`));
  for (const box of fresh.querySelectorAll("[type=checkbox][name]")) box.checked ||= checked.has(`${box.name}=${box.value}`);
  old.replaceWith(fresh);
  fresh.querySelectorAll(".scroll").forEach((it, index) => { it.scrollLeft = scrolled[index] ?? 0; });
  if (!active) return;
  const candidates = [...fresh.querySelectorAll(FOCUSABLE)];
  const same = candidates.find((it) => it.href && it.href === active.href) ?? candidates[position];
  // The focus must never land on a button that the user did not choose.
  fresh.tabIndex = -1;
  (same && same.tagName === active.tagName && same.tagName !== "BUTTON" ? same : fresh).focus({ preventScroll: true });
}

// Updates the list of requests. While a row must not move, new rows go to the end and ended rows stay.
function mergeRequests(old, fresh) {
  const added = [...fresh.children].filter((row) => !document.getElementById(row.id));
  if ("queue" in old.dataset) {
    if (added.length > 0) announce(`New request: ${added.at(-1).querySelector(".summary").textContent}`);
  } else if (!old.matches(":hover, :focus-within")) {
    return old.replaceWith(fresh);
  }
  for (const row of [...old.children]) {
    const match = [...fresh.children].find((it) => it.id === row.id);
    if (match) {
      replace(row, match);
    } else if (!row.classList.contains("ended")) {
      row.classList.add("ended");
      row.dataset.version = "";
      row.querySelector(".state > *").replaceChildren("No longer waiting");
      row.querySelector(".state > *").className = "badge neutral";
    }
  }
  old.append(...added);
}

function update(page) {
  const fresh = page.getElementById("main");
  clockOffsetMs = Number(fresh.dataset.now) - Date.now();
  document.title = page.title;
  localize(page);
  if ("error" in main().dataset && !("error" in fresh.dataset)) return location.replace(pageUrl());
  if ("error" in fresh.dataset) {
    if (main().textContent !== fresh.textContent) main().replaceWith(fresh);
    return;
  }
  main().dataset.refresh = fresh.dataset.refresh ?? "";
  for (const region of page.querySelectorAll(".live")) {
    const old = document.getElementById(region.id);
    if (old) replace(old, region);
  }
  const requests = document.getElementById("requests");
  if (requests) mergeRequests(requests, page.getElementById("requests"));
  tick();
}

function announce(text, isStale = false) {
  document.body.classList.toggle("stale", isStale);
  if (statusLine.textContent !== text) statusLine.textContent = text;
}

// ---- deciding when to update ---------------------------------------------------------------------------------------

const pageUrl = () => main().dataset.url ?? location.pathname + location.search;
let timer = 0;
let stream = null;
let heardAt = 0;
let loadedAt = new Date();
let isLoading = false;
let isOutdated = false;

async function refresh() {
  isOutdated = isLoading;
  if (isLoading) return;
  isLoading = true;
  const stale = () => announce(`Connection lost. This page shows the state at ${loadedAt.toLocaleTimeString(undefined, TIME)}.`, true);
  const slow = setTimeout(() => "approvals" in main().dataset && stale(), STREAM_SILENCE_MS / 2);
  try {
    const response = await fetch(pageUrl(), { signal: AbortSignal.timeout(LOAD_TIMEOUT_MS) });
    if (response.redirected) return location.replace(response.url);
    const page = new DOMParser().parseFromString(await response.text(), "text/html");
    if (!page.getElementById("main")) throw new Error("not a console page");
    if (document.body.classList.contains("stale")) announce("");
    update(page);
    loadedAt = new Date();
  } catch {
    stale();
  } finally {
    clearTimeout(slow);
    isLoading = false;
  }
  if (isOutdated) refresh();
  else schedule();
}

// A hidden tab polls instead of keeping a stream.
function schedule() {
  const followsApprovals = "approvals" in main().dataset;
  if (followsApprovals && !document.hidden) {
    if (!stream) openStream();
  } else {
    closeStream();
  }
  let delayMs = document.body.classList.contains("stale") ? RETRY_MS : Number(main().dataset.refresh || 0) * 1000;
  if (document.hidden) delayMs = followsApprovals ? HIDDEN_INBOX_REFRESH_MS : 0;
  clearTimeout(timer);
  if (delayMs > 0) timer = setTimeout(refresh, delayMs);
}

// A browser allows only six connections to a host, so one tab holds the stream and passes its events to the others.
function openStream() {
  heardAt = Date.now();
  const tabs = new BroadcastChannel("inbox");
  const closed = new AbortController();
  const receive = ({ data }) => {
    heardAt = Date.now();
    if (data === "change") refresh();
    if (data !== "error") return;
    closeStream();
    clearTimeout(timer);
    timer = setTimeout(refresh, 1000);
  };
  const share = (data) => {
    tabs.postMessage(data);
    receive({ data });
  };
  const hold = (release) => {
    if (closed.signal.aborted) return release();
    const source = new EventSource("/inbox/changes");
    source.onmessage = (event) => share(event.data);
    source.onerror = () => share("error");
    closed.signal.onabort = () => release(source.close());
  };
  tabs.onmessage = receive;
  stream = { close: () => (tabs.close(), closed.abort()) };
  // A shared stream sends this tab no first event for the changes since the page was loaded.
  navigator.locks.query().then(({ held }) => held.length > 0 && refresh());
  navigator.locks.request("inbox", { signal: closed.signal }, () => new Promise(hold)).catch(() => {});
}

function closeStream() {
  stream?.close();
  stream = null;
}

setInterval(() => {
  tick();
  if (stream && Date.now() - heardAt > STREAM_SILENCE_MS) {
    closeStream();
    refresh();
  }
}, 1000);

document.addEventListener("visibilitychange", () => {
  const isLive = "approvals" in main().dataset || main().dataset.refresh;
  if (isLive && !document.hidden) refresh();
  else schedule();
});
addEventListener("pagehide", closeStream);
addEventListener("pageshow", (event) => event.persisted && location.reload());

// ---- input ---------------------------------------------------------------------------------------------------------

// A double click sends a form once.
document.addEventListener("submit", (event) => {
  const form = event.target;
  if (form.method !== "post" || "download" in form.dataset || "run" in form.dataset) return;
  if ("sent" in form.dataset) return event.preventDefault();
  form.dataset.sent = "";
  setTimeout(() => delete form.dataset.sent, STREAM_SILENCE_MS);
});

// The arrow keys move between requests while the list has the focus.
document.addEventListener("keydown", (event) => {
  const row = event.target.closest?.("#requests > li");
  const next = { ArrowDown: row?.nextElementSibling, ArrowUp: row?.previousElementSibling }[event.key];
  if (!next) return;
  event.preventDefault();
  next.querySelector("a").focus();
});

document.addEventListener("click", async ({ target }) => {
  if (target.closest(".back")) history.back();
  const button = target.closest(".copy");
  if (!button) return;
  const code = button.parentElement.querySelector("code");
  getSelection().selectAllChildren(code);
  await navigator.clipboard.writeText(code.textContent);
  button.firstChild.textContent = "Copied";
  announce("Copied");
  setTimeout(() => { button.firstChild.textContent = "Copy"; }, 2000);
});

document.addEventListener("change", ({ target }) => {
  if (target.matches("[data-submit-on-change] select")) target.form.requestSubmit();
  if (target.matches(".select-all")) target.form.querySelectorAll("tbody [type=checkbox]").forEach((it) => { it.checked = target.checked; });
});

document.querySelectorAll(".copy, .back, .select-all").forEach((it) => { it.hidden = false; });
document.querySelectorAll("[data-submit-on-change]:not(:has(input[type=search])) button").forEach((it) => { it.hidden = true; });
// On a phone, the navigation scrolls sideways.
const current = document.querySelector(".sidebar [aria-current]");
if (current) current.parentElement.scrollLeft = current.offsetLeft - innerWidth / 3;

localize(document);
localizeFields();
tick();
schedule();
