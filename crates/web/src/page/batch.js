// @ts-check
// The dialog of an action on one or more guests: first a preview, then one command after the other, then an undo.

import {html, useEffect, useLayoutEffect, useRef, useState} from './preact.js';
import {Dialog} from './actions.js';
import {counted} from './data.js';
import {ask} from './live.js';
import {Command, Name, Notice, TextWithCommands, place, sentence} from './show.js';
/** @import {Guest, Live, Schemas} from './types.js' */
/**
 * The state of one guest.
 * @typedef {object} Step
 * @property {'info' | 'good' | 'warn' | 'bad'} kind
 * @property {string} text One or more lines.
 * @property {string} [note]
 * @property {'waiting' | 'left out'} [notDone] Why a command that has not failed does not count as done.
 * @property {() => Promise<Step>} [run] Exists if the preview has found something to do.
 * @property {() => Promise<Step>} [undo] Exists if that was done, and can be undone.
 */
/** The values of the dialog's fields. @typedef {Record<string, string | undefined>} Input */
/** @typedef {{input: Input, set: (changed: Input) => void}} Fields */
/**
 * @typedef {object} Action
 * @property {(count?: number) => string} button The label for the guests of a selection, or without `count` for one guest.
 * @property {(guests: string) => string} title The heading for `3 guests`.
 * @property {string} effect
 * @property {(guest: Guest) => boolean} suits Whether the action applies to the guest, and the user may take it.
 * @property {(guest: Guest) => boolean} [isLeftOut] Whether the preview gives a reason for a guest that it does not suit.
 * @property {(guest: Guest, input: Input) => Step | Promise<Step>} preview
 * @property {(props: Fields & {guests: Guest[], live: Live}) => unknown} [Options] The fields for all guests.
 * @property {(props: Fields & {guest: Guest}) => unknown} [GuestOptions] The fields of each guest.
 */
/** `input` has the first values of the fields. @typedef {{action: Action, guests: Guest[], input?: Input, onDone?: () => void}} Order */

/** The shortest time between two commands, in milliseconds. The server accepts two each second. */
const PACE = 650;
/** The pause in typing after which the preview is renewed, in milliseconds. */
const TYPING = 400;
let lastCommandAt = -PACE;

/** @param {Guest} guest @param {string} command */
export async function send(guest, command, body = {}, method = 'POST') {
  lastCommandAt = Math.max(lastCommandAt + PACE, performance.now());
  await new Promise((done) => setTimeout(done, lastCommandAt - performance.now()));
  return ask(`${place(guest)}/${command}`, method, body);
}

/**
 * What the agent has answered, in the words of the command line. The page has no words of its own for a preview or a result.
 * @param {{printout?: Schemas['printout'], waits?: string}} answer @param {'info' | 'good'} kind The kind without a warning.
 * @returns {Step}
 */
export function stepOf({printout, waits}, kind) {
  if (!printout) return {kind: 'warn', notDone: 'waiting', text: `Not finished yet, the agent keeps trying: ${waits}`};
  return {kind: printout.has_warning ? 'warn' : kind, text: printout.text};
}

const failed = (/** @type {Error} */ {message}) => /** @type {Step} */ ({kind: 'bad', text: sentence(message)});

/** A line that is nothing but a command. */
const COMMAND = /^(?:qm|pct|vm-autoscale) [^`]*$/;

/** @param {{step?: Step}} props */
function Text({step}) {
  const lines = (step?.text ?? '…').split('\n').filter((line) => line.trim());
  return html`${lines.map((line) => html`<p class=${line.startsWith(' ') ? 'indented' : ''}>
      ${COMMAND.test(line.trim()) ? html`<${Command} line=${line.trim()} />` : html`<${TextWithCommands} text=${line.trim()} />`}
    </p>`)}
    ${step?.note && html`<p class="soft"><${TextWithCommands} text=${step.note} /></p>`}`;
}

/** `Finished: 5 done, 1 waiting, 2 to check.` @param {Step[]} results @param {'done' | 'undone'} word */
function summary(results, word) {
  const count = (/** @type {string[]} */ ...states) => results.filter(({kind, notDone}) => states.includes(notDone ?? kind)).length;
  const others = Object.entries({waiting: count('waiting'), 'left out': count('left out'), 'to check': count('warn', 'bad')});
  return `Finished: ${count('good', 'warn')} ${word}${others.map(([label, some]) => (some ? `, ${some} ${label}` : '')).join('')}.`;
}

/** @type {((order: Order) => void) | undefined} */
let show;

/** Opens the dialog. @param {Order} order */
export const openBatch = (order) => show?.(order);

/** The place of the dialog. It is outside of the views, because an action can remove its own button. @param {{live: Live}} props */
export function Batches({live}) {
  const [order, setOrder] = useState(/** @type {Order | undefined} */ (undefined));
  useLayoutEffect(() => void (show = setOrder), []);
  const onChange = () => {
    live.refresh();
    order?.onDone?.();
  };
  return order && html`<${Batch} ...${order} live=${live} onChange=${onChange} onClose=${() => setOrder(undefined)} />`;
}

/**
 * One failure does not stop the other guests; closing the dialog does.
 * @param {Order & {live: Live, onChange: () => void, onClose: () => void}} props
 */
function Batch({action, guests, input, live, onChange, onClose}) {
  const [steps, setSteps] = useState(/** @type {Record<number, (Step & {basis?: string}) | undefined>} */ ({}));
  const [inputs, setInputs] = useState(/** @type {Record<string, Input | undefined>} */ (input ? Object.fromEntries(guests.map(({vmid}) => [vmid, input])) : {}));
  const [phase, setPhase] = useState(/** @type {'preview' | 'running' | 'done' | 'undoing' | 'undone'} */ ('preview'));
  const [finished, setFinished] = useState(/** @type {number[]} */ ([]));
  const isOpen = useRef(true);
  useEffect(() => () => (isOpen.current = false), []);
  const fields = (/** @type {string | number} */ key) => ({
    input: inputs[key] ?? {},
    set: (/** @type {Input} */ changed) => setInputs((old) => ({...old, [key]: {...old[key], ...changed}})),
  });
  const inputOf = (/** @type {Guest} */ {vmid}) => ({...inputs.all, ...inputs[vmid]});
  // A command is sent only with the values that its preview had.
  const unchecked = phase === 'preview' ? guests.filter((guest) => steps[guest.vmid]?.basis !== JSON.stringify(inputOf(guest))) : [];
  useEffect(() => {
    let isWanted = true;
    const check = async () => {
      for (const guest of unchecked) {
        const result = action.preview(guest, inputOf(guest));
        const step = result instanceof Promise ? await result.catch(failed) : result;
        if (!isWanted) return;
        setSteps((old) => ({...old, [guest.vmid]: {...step, basis: JSON.stringify(inputOf(guest))}}));
      }
    };
    const timer = setTimeout(check, Object.keys(inputs).length ? TYPING : 0);
    return () => {
      isWanted = false;
      clearTimeout(timer);
    };
  }, [inputs]);

  const having = (/** @type {'run' | 'undo'} */ work) => guests.filter(({vmid}) => steps[vmid]?.[work]);
  const carryOut = async (/** @type {'run' | 'undo'} */ work) => {
    setPhase(work === 'run' ? 'running' : 'undoing');
    for (const {vmid} of having(work)) {
      if (!isOpen.current) break;
      const step = await steps[vmid]?.[work]?.().catch(failed);
      setSteps((old) => ({...old, [vmid]: step}));
    }
    setFinished(having(work).map(({vmid}) => vmid));
    setPhase(work === 'run' ? 'done' : 'undone');
    onChange();
  };
  const results = finished.flatMap((vmid) => steps[vmid] ?? []);
  // The button that had the focus is gone.
  const closer = useRef(/** @type {HTMLElement | null} */ (null));
  useLayoutEffect(() => {
    if (phase === 'done' || phase === 'undone') closer.current?.focus();
  }, [phase]);
  const status = {
    preview: unchecked.length ? `Checked ${guests.length - unchecked.length} of ${guests.length}…` : 'Nothing has changed yet.',
    running: `${having('run').length} to go…`,
    done: summary(results, 'done'),
    undoing: `${having('undo').length} to go…`,
    undone: summary(results, 'undone'),
  };
  const {Options, GuestOptions} = action;
  return html`<${Dialog} title=${action.title(counted(guests.filter(action.suits).length, 'guest'))} onClose=${onClose}>
    <p>${action.effect}</p>
    ${Options && phase === 'preview' && html`<${Options} ...${{guests, live, ...fields('all')}} />`}
    <div class="batch checks" tabindex="0" role="region" aria-label="Changes">
      ${guests.map((guest) => html`<${Notice} key=${guest.vmid} kind=${steps[guest.vmid]?.kind}>
        <span class="name"><${Name} vm=${guest} /></span>
        <div>
          ${GuestOptions && phase === 'preview' && html`<${GuestOptions} ...${{guest, ...fields(guest.vmid)}} />`}
          <${Text} step=${unchecked.includes(guest) ? undefined : steps[guest.vmid]} />
        </div>
      <//>`)}
    </div>
    <form method="dialog" class="buttons">
      <p class="soft" role="status">${status[phase]}</p>
      ${phase === 'done' && having('undo').length > 0 && html`<button type="button" onClick=${() => carryOut('undo')}>Undo</button>`}
      <button ref=${closer}>${{preview: 'Cancel', running: 'Stop', undoing: 'Stop', done: 'Close', undone: 'Close'}[phase]}</button>
      ${phase === 'preview' && !unchecked.length && having('run').length > 0 &&
      html`<button type="button" class="main" onClick=${() => carryOut('run')}>${action.title(counted(having('run').length, 'guest'))}</button>`}
    </form>
  <//>`;
}
