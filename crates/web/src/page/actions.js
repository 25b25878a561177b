// The commands that a user can send. A button asks for confirmation before a shrink or a release, and shows the outcome
// that the agent read back.

import {html, useEffect, useLayoutEffect, useRef, useState} from './preact.js';
import {ask} from './live.js';
import {Notice, Time, named, place, sentence, tagged} from './show.js';

/**
 * A dialog that is open as long as it is rendered, and closes when the address changes. Afterwards, the previous element
 * has the focus again, or the view if that element is gone.
 */
export function Dialog({title, onClose, children}) {
  const dialog = useRef();
  // The focus returns only if the dialog closes before it is removed.
  useLayoutEffect(() => {
    const {current} = dialog;
    current.showModal();
    const close = () => current.close();
    addEventListener('hashchange', close);
    return () => {
      removeEventListener('hashchange', close);
      close();
      const focused = document.activeElement;
      if (focused == document.body || current.contains(focused)) document.querySelector('main')?.focus({preventScroll: true});
    };
  }, []);
  return html`<dialog ref=${dialog} onClose=${onClose} aria-labelledby="dialog-title">
    <h2 id="dialog-title">${title}</h2>
    ${children}
  </dialog>`;
}

/** The message for a failed command, with the present recommendation if it has changed. */
function failed({message, code, data}) {
  const isOther = code == 'changed' && Array.isArray(data);
  const now = isOther ? `: ${data.map(({from, to}) => `${tagged(from)} → ${tagged(to)}`).join(', ')}` : '';
  return {kind: 'bad', text: `${sentence(message)}${now}`};
}

/**
 * A button that sends a command. If `confirm` (a sentence) is set, it asks for confirmation first. `answerText`
 * converts the response to a sentence; `after` gets the outcome: `{kind, text}`.
 */
export function Order({label, path, method = 'POST', body, confirm, answerText, after, kind = ''}) {
  const [isAsking, setAsking] = useState(false);
  const [isBusy, setBusy] = useState(false);
  const give = async () => {
    setAsking(false);
    setBusy(true);
    const done = (answer) => {
      if (answer?.waits) return {kind: 'warn', text: `Not finished yet, the agent keeps trying: ${answer.waits}`};
      const isDone = !Array.isArray(answer) || answer.every(({outcome}) => outcome == 'applied');
      return {kind: isDone ? 'good' : 'warn', text: answerText(answer)};
    };
    const outcome = await ask(path, method, body).then(done).catch(failed);
    setBusy(false);
    after(outcome);
  };
  return html`<div class="order">
    <button type="button" class=${kind} aria-disabled=${isBusy} onClick=${() => isBusy || (confirm ? setAsking(true) : give())}>
      ${isBusy ? 'Working…' : label}
    </button>
    ${isAsking &&
    html`<${Dialog} title=${`${label}?`} onClose=${() => setAsking(false)}>
      <p>${confirm}</p>
      <form method="dialog" class="buttons">
        <button>Cancel</button>
        <button type="button" class=${kind || 'main'} onClick=${give}>${label}</button>
      </form>
    <//>`}
  </div>`;
}

/** The changes of a command with their outcomes, as text. */
export const changes = (all) =>
  all.map(({change, outcome}) => {
    const [word, why] = typeof outcome == 'string' ? [outcome] : Object.entries(outcome)[0];
    return `${tagged(change.from)} → ${tagged(change.to)} ${word}${why ? `: ${why}` : ''}`;
  }).join('; ');

/** The resource of a recommendation, from its amounts: `{"cpu": 4}` or `{"memory": 4096}`. */
export const resourceOf = ({to}) => ('cpu' in to ? 'cpu' : 'memory');

/**
 * The button that applies a recommendation, if the user has the permission. It asks for confirmation before a shrink.
 */
export function Apply({one, vm, may, after}) {
  const of = resourceOf(one);
  if (!may.has(`apply ${of}`)) return null;
  const {from, to} = one;
  const isLess = to[of] < from[of];
  return html`<${Order}
    label="Apply"
    kind="main"
    path=${`${place(vm)}/apply`}
    body=${{resource: of, expect: [{from, to}]}}
    confirm=${isLess && `${sentence(named(vm))} (${one.name}) gets less: ${tagged(from)} → ${tagged(to)}.`}
    answerText=${(all) => `${sentence(named(vm))}: ${changes(all)}`}
    after=${after}
  />`;
}

/** The durations of a hint that the form offers, in seconds. */
const LASTS = {1800: '30 minutes', 7200: '2 hours', 28800: '8 hours', 86400: 'a day'};

/** The hints of users and programs about the size that a guest will need, and a form for users with the permission. */
export function Hints({vm, may, after}) {
  const [given, setGiven] = useState({resource: 'cpu', size: '', lasts: 1800, reason: ''});
  const isOffered = ['cpu', 'memory'].filter((resource) => may.has(`apply ${resource}`));
  const hints = vm.hints ?? [];
  if (!hints.length && !isOffered.length) return null;
  const resource = isOffered.includes(given.resource) ? given.resource : isOffered[0];
  const set = (name) => (e) => setGiven({...given, [name]: e.target.value});
  const most = vm[resource]?.max;
  const body = {for: +given.lasts, reason: given.reason, [resource]: resource == 'cpu' ? +given.size : Math.round(given.size * 1024)};
  const content = html`<p class="soft">A hint is a temporary minimum, for example before a large job. It cannot exceed the maximum of ${named(vm)}.</p>
    <ul class="plain">
      ${hints.map(
        (hint) => html`<li class="recommendation" key=${hint.by + hint.name + JSON.stringify(hint.at_least)}>
          <div>At least <strong>${tagged(hint.at_least)}</strong> until <${Time} at=${hint.until} />
            <p class="soft">${hint.by}${hint.reason && `: ${hint.reason}`}</p></div>
          ${isOffered.includes(Object.keys(hint.at_least)[0]) &&
          html`<${Order} label="Withdraw" method="DELETE" path=${`${place(vm)}/hints`} answerText=${() => 'Withdrawn'} after=${after}
            body=${{resource: Object.keys(hint.at_least)[0], name: hint.name ?? '', by: hint.by}} />`}
        </li>`,
      )}
    </ul>
    ${isOffered.length > 0 && vm.cpu.reason.code != 'not_running' &&
    html`<div class="fields">
      <label>At least
        <input type="number" min="0" step="any" max=${most && (resource == 'cpu' ? most : most / 1024)} value=${given.size} onInput=${set('size')} /></label>
      <label>of
        <select value=${resource} onChange=${set('resource')}>
          ${isOffered.map((name) => html`<option value=${name}>${name == 'cpu' ? 'cores' : 'GiB of memory'}</option>`)}
        </select></label>
      <label>for
        <select value=${given.lasts} onChange=${set('lasts')}>
          ${Object.entries(LASTS).map(([seconds, label]) => html`<option value=${seconds}>${label}</option>`)}
        </select></label>
      <label class="wide">Reason <input maxlength="200" placeholder="nightly build" value=${given.reason} onInput=${set('reason')} /></label>
      <${Order} label="Give hint" path=${`${place(vm)}/hints`} body=${body} answerText=${() => 'The hint is active'} after=${after} />
    </div>`}`;
  if (!hints.length) return html`<details class="soft"><summary>Give a hint</summary>${content}</details>`;
  return html`<section class="card"><h2>Hints</h2>${content}</section>`;
}

/** The button and the dialog that pause the node or the cluster. */
export function Pause({session, state, after}) {
  const [isOpen, setOpen] = useState(false);
  const [reason, setReason] = useState('');
  const isPaused = Boolean(state?.pause);
  // Without this, the dialog would open again after the pause.
  useEffect(() => {
    if (isPaused) setOpen(false);
  }, [isPaused]);
  if (isPaused || !(session.may.has('pause') || session.may.has('cluster pause'))) return null;
  const close = (outcome) => {
    setOpen(false);
    after(outcome);
  };
  const order = (path, label) => html`<${Order}
    label=${label}
    kind="main"
    path=${`${path}/pause`}
    body=${{reason}}
    answerText=${() => 'Paused'}
    after=${close}
  />`;
  return html`<button type="button" class="small" onClick=${() => setOpen(true)}>Pause…</button>
    ${isOpen &&
    html`<${Dialog} title="Pause the agent" onClose=${() => setOpen(false)}>
      <p>The agent keeps measuring, but changes no guest until you resume it. Each guest keeps its present size.</p>
      <label>Reason, for your colleagues <input value=${reason} maxlength="200" onInput=${(e) => setReason(e.target.value)} /></label>
      <form method="dialog" class="buttons">
        <button>Cancel</button>
        ${session.may.has('cluster pause') && order('cluster', 'Pause the cluster')}
        ${session.may.has('pause') && order('node', `Pause ${session.node}`)}
      </form>
    <//>`}`;
}

/** The message that the agent is paused, and the button that resumes it. */
export function Paused({session, pause, after}) {
  const scope = pause.cluster ? 'cluster' : 'node';
  const may = session.may.has(pause.cluster ? 'cluster pause' : 'pause');
  return html`<${Notice} kind="warn">
    <p>
      <strong>Paused${pause.cluster ? ' in the whole cluster' : ''}</strong> by ${pause.by}${pause.reason && `: ${pause.reason}`}.
      ${' '}The agent changes no VM.
    </p>
    ${may && html`<${Order} label="Resume" path=${`${scope}/resume`} answerText=${() => 'Resumed'} after=${after} />`}
  <//>`;
}
