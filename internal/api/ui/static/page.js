// This script refreshes the page periodically, and withdraws what the page says when it is out of date. The page also
// works without the script. The script never reads the browser's wall clock, which may differ from the node's.
'use strict';

const $ = (id) => document.getElementById(id);
// A page is late after 3 s without an answer (the check runs every 250 ms), and "unknown" replaces its summary. The
// rest stays usable, because the answer may only be slow. After 10 s or a failed connection, it is lost and hidden.
const LATE_AFTER = 2750;
const LOST_AFTER = 10000;
const UNKNOWN = '? The state of the cluster is unknown';

const secondsSince = (time) => Math.round((performance.now() - time) / 1000);

// morph updates the DOM node old to match next. It changes only the parts that differ, which preserves the focus,
// the text selection and open <details> elements.
function morph(old, next) {
  if (old.isEqualNode(next)) return;
  if (old.nodeType !== Node.ELEMENT_NODE) {
    const selection = getSelection();
    const selected = !selection.isCollapsed && selection.containsNode(old, true);
    // To preserve the user's selection, selected text is not updated if only its numbers have changed.
    if (!selected || words(old.data) !== words(next.data)) old.data = next.data;
    return;
  }
  for (const name of new Set([...old.getAttributeNames(), ...next.getAttributeNames()])) {
    if (name === 'open' || old.getAttribute(name) === next.getAttribute(name)) continue;
    if (next.hasAttribute(name)) old.setAttribute(name, next.getAttribute(name));
    else old.removeAttribute(name);
  }
  const wanted = [...next.childNodes];
  const keys = new Set(wanted.map(key));
  for (const child of [...old.childNodes]) if (!keys.has(key(child))) child.remove();
  let at = old.firstChild;
  for (const child of wanted) {
    let match = at;
    while (match && key(match) !== key(child)) match = child.id ? match.nextSibling : null;
    if (!match) {
      old.insertBefore(child, at);
      continue;
    }
    while (at !== match) at = drop(at);
    morph(at, child);
    at = at.nextSibling;
  }
  while (at) at = drop(at);
}

// key identifies a DOM node for morph. It includes href, so that a link is replaced instead of being retargeted.
const key = (node) => `${node.nodeName} ${node.id ?? ''} ${node.getAttribute?.('href') ?? ''}`;

// words returns the text without its ages, sizes and times of day.
const words = (text) => text.replace(/[\d.]+ ?(ms|s|min|h|[kMGT]?B|%)(?!\w)|\d+:\d\d:\d\d/g, '');

function drop(node) {
  const next = node.nextSibling;
  node.remove();
  return next;
}

function keepCurrent() {
  let answered = performance.now();
  let asked = answered;
  let resumed = answered; // The page asks nothing while it is frozen or hidden, which is not the node's fault.
  let title = document.title;
  let asking = false;
  let unreachable = false;
  let refusal = '';
  let frozen = false;
  let leaving = false; // A reload would cancel the navigation of a form, such as the logout.
  let focused = null; // the element that had the focus when the page became late

  async function ask() {
    asking = true;
    asked = performance.now();
    try {
      const answer = await fetch(location.href, { signal: AbortSignal.timeout(LOST_AFTER) });
      const next = new DOMParser().parseFromString(await answer.text(), 'text/html');
      unreachable = false;
      if (frozen) return;
      if (!next.getElementById('live')) {
        refusal = `has refused the page (HTTP ${answer.status})`;
      } else if (!answer.ok || next.body.dataset.who !== document.body.dataset.who) {
        if (!leaving) location.reload(); // the session has ended, or the group is gone
      } else {
        for (const id of ['live', 'others']) morph($(id), next.getElementById(id));
        answered = performance.now();
        title = next.title;
        refusal = '';
      }
    } catch {
      unreachable = true;
    } finally {
      asking = false;
      showAge();
    }
  }

  function explainAge() {
    const waiting = Math.max(answered, resumed);
    if (frozen) return 'The status below is stale.';
    if (document.hidden || !(unreachable || refusal || performance.now() - waiting > LATE_AFTER)) {
      return `This page has not asked for ${secondsSince(answered)} s.`;
    }
    const failure = refusal && !unreachable ? refusal : 'has not answered';
    return `${document.body.dataset.node} ${failure} for ${secondsSince(waiting)} s.`;
  }

  function showAge() {
    const age = performance.now() - answered;
    const lost = !frozen && (unreachable || age > LOST_AFTER);
    const late = lost || (!frozen && age > LATE_AFTER);
    if (late) focused ??= document.activeElement;
    $('stale').hidden = !late && !frozen;
    $('stale-title').textContent = frozen ? `Frozen for ${secondsSince(answered)} s.` : UNKNOWN;
    $('stale-text').textContent = explainAge();
    for (const [name, isSet] of Object.entries({ late, lost, frozen })) document.body.classList.toggle(name, isSet);
    if (!late) {
      if (document.activeElement === document.body) focused?.focus({ preventScroll: true });
      focused = null;
    }
    document.title = $('stale').hidden ? title : `? ${title}`;
    // A screen reader announces the headline when its meaning changes, not each time a second passes.
    const spoken = $($('stale').hidden ? 'headline' : 'stale-title')?.textContent ?? '';
    if (words(spoken) !== words($('spoken').textContent)) $('spoken').textContent = spoken;
  }

  function look() {
    const idle = frozen || document.hidden;
    if (!idle && !asking && performance.now() - asked >= $('live').dataset.every - 250) ask();
    // When a hidden tab becomes visible again, wait briefly for the first response before showing a warning.
    if (idle || !asking || performance.now() - resumed > 500) showAge();
  }

  function resume() {
    resumed = performance.now();
    look();
  }

  $('freeze').hidden = false;
  $('freeze').addEventListener('click', () => {
    frozen = !frozen;
    $('freeze').setAttribute('aria-pressed', frozen);
    resume();
  });
  document.addEventListener('submit', () => { leaving = true; });
  document.addEventListener('visibilitychange', resume);
  setInterval(look, 250);
}

// A login link carries its code in the URL fragment, which no server or proxy logs.
function logIn() {
  if (!$('login') || !/^#[A-Z2-7]{26,}$/.test(location.hash)) return;
  $('login').elements.code.value = location.hash.slice(1);
  history.replaceState(null, '', location.pathname + location.search);
  $('login').submit();
}

// Prevent a double submission. The server would refuse the second request, and that error would hide the first result.
let submitted = false;
$('action')?.addEventListener('submit', (event) => {
  if (event.submitter?.name === 'repeat') return;
  if (submitted) event.preventDefault();
  submitted = true;
});
addEventListener('pageshow', () => { submitted = false; });

// A dry run is valid only for the options with which it ran. The server checks that too.
function showEdited(isEdited) {
  $('outcome').hidden = isEdited;
  $('edited').hidden = !isEdited;
}
$('options')?.addEventListener('input', () => showEdited(true));

// After Back, a browser may show the page as it was left. It then gets the options of its own dry run again.
addEventListener('pageshow', (event) => {
  if (!event.persisted || !$('options')) return;
  $('action').reset();
  showEdited(false);
});

addEventListener('hashchange', logIn);
logIn();
if ($('live').dataset.every) keepCurrent();
