// This script refreshes the page periodically, and shows a warning when a refresh fails. The page also works without
// the script. The script never reads the browser's wall clock, which may differ from the node's.
'use strict';

const $ = (id) => document.getElementById(id);
const FETCH_LIMIT = 2000;
const STALE_AFTER = 2750; // The check runs every 250 ms, so a stale page is marked within 3 s.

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
  let title = document.title;
  let asking = false;
  let failure = '';
  let frozen = false;
  let leaving = false; // A reload would cancel the navigation of a form, such as the logout.

  async function ask() {
    asking = true;
    asked = performance.now();
    try {
      const answer = await fetch(location.href, { signal: AbortSignal.timeout(FETCH_LIMIT) });
      const next = new DOMParser().parseFromString(await answer.text(), 'text/html');
      if (frozen) return;
      if (!next.getElementById('live')) {
        failure = `has refused the page (HTTP ${answer.status})`;
      } else if (!answer.ok || next.body.dataset.who !== document.body.dataset.who) {
        if (!leaving) location.reload(); // the session has ended, or the group is gone
      } else {
        for (const id of ['live', 'others']) morph($(id), next.getElementById(id));
        [answered, title, failure] = [performance.now(), next.title, ''];
      }
    } catch {
      failure = 'has not answered';
    } finally {
      asking = false;
      tell();
    }
  }

  function tell() {
    const age = performance.now() - answered;
    const seconds = Math.round(age / 1000);
    let text = '';
    if (frozen) text = `Frozen for ${seconds} s.`;
    else if (failure || age > STALE_AFTER) text = `? ${document.body.dataset.node} ${failure || 'has not answered'} for ${seconds} s.`;
    $('stale-text').textContent = text;
    $('stale').hidden = !text;
    $('others').hidden = frozen;
    document.body.classList.toggle('lost', !!text && !frozen);
    document.body.classList.toggle('frozen', frozen);
    document.title = text ? `? ${title}` : title;
    // A screen reader announces the headline when its meaning changes, not each time a second passes.
    const spoken = text || $('headline')?.textContent || '';
    if (words(spoken) !== words($('spoken').textContent)) $('spoken').textContent = spoken;
  }

  function look() {
    const idle = frozen || document.hidden;
    if (!idle && !asking && performance.now() - asked >= $('live').dataset.every - 250) ask();
    // When a hidden tab becomes visible again, wait briefly for the first response before showing a warning.
    if (!asking || failure || performance.now() - asked > 500) tell();
  }

  $('freeze').hidden = false;
  $('freeze').addEventListener('click', () => {
    frozen = !frozen;
    $('freeze').setAttribute('aria-pressed', frozen);
    look();
  });
  document.addEventListener('submit', () => { leaving = true; });
  document.addEventListener('visibilitychange', look);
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
for (const form of document.querySelectorAll('#outcome form')) {
  form.addEventListener('submit', () => { form.querySelector('button').disabled = true; });
}

// A dry run is valid only for the options with which it ran.
$('options')?.addEventListener('input', () => {
  $('outcome').hidden = true;
  $('edited').hidden = false;
});

addEventListener('hashchange', logIn);
logIn();
if ($('live').dataset.every) keepCurrent();
