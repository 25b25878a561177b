// @ts-check
// Manages, prepares or releases several guests: first a preview, then one command after the other.

import {html, useEffect, useRef, useState} from './preact.js';
import {Dialog} from './actions.js';
import {Choice, Loading} from './controls.js';
import {NAMES, RESOURCES, UNITS, counted, outdateOverview} from './data.js';
import {ask} from './live.js';
import {Failure, Name, Notice, TextWithCommands, amount, place, sentence} from './show.js';
/** @import {Guest, Live, Schemas} from './types.js' */
/** @typedef {{kind: 'info' | 'good' | 'warn' | 'bad', text: string, isDue?: boolean}} Step */
/**
 * @typedef {object} Action
 * @property {string} effect
 * @property {(guest: Guest) => boolean} suits
 * @property {(guest: Guest) => Step | Promise<Step>} preview
 * @property {(guest: Guest, profile: string) => Promise<Step>} run
 */

/** The shortest time between two commands, in milliseconds. The server accepts two each second. */
const PACE = 650;
let lastCommandAt = -PACE;

/** @param {Guest} guest @param {string} command */
async function send(guest, command, body = {}) {
  await new Promise((done) => setTimeout(done, lastCommandAt + PACE - performance.now()));
  lastCommandAt = performance.now();
  return ask(`${place(guest)}/${command}`, 'POST', body);
}

const due = (/** @type {string} */ text) => /** @type {Step} */ ({kind: 'info', text, isDue: true});
const failed = (/** @type {Error} */ {message}) => /** @type {Step} */ ({kind: 'bad', text: sentence(message)});

/** @type {Record<string, Action>} */
const ACTIONS = {
  manage: {
    effect: 'Each guest gets the tag of the profile, and the agent then sizes it within the limits of that profile. No guest is restarted. Release undoes this.',
    suits: ({managed}) => !managed,
    preview({cpu, memory, freed_live_mib: freed}) {
      const lends = freed > 0 ? `; can lend about ${amount('MiB', freed)}` : '';
      return due(`Has ${amount('cores', cpu.has)} and ${amount('MiB', memory.has)}${lends}`);
    },
    async run(guest, profile) {
      /** @type {Schemas['manage']} */
      const done = await send(guest, 'manage', profile ? {profile} : {});
      return {kind: 'good', text: `Managed with the profile ${done.profile}`};
    },
  },
  prepare: {
    effect: 'These settings let a VM change its size while it runs. Most of them apply after you shut the VM down and start it. No VM is restarted.',
    suits: ({kind}) => kind === 'qemu',
    async preview(guest) {
      /** @type {Schemas['prepare']} */
      const {command, not_advised = [], not_known = []} = await send(guest, 'prepare', {dry_run: true});
      const remarks = [...not_advised, ...not_known].map((why) => `${sentence(why)}.`);
      return {kind: 'info', text: [command ? `\`${command}\`` : 'Nothing to change.', ...remarks].join(' '), isDue: Boolean(command)};
    },
    async run(guest) {
      /** @type {Schemas['prepare']} */
      const {done, pending} = await send(guest, 'prepare');
      if (!done) return {kind: 'warn', text: 'Nothing was changed'};
      return {kind: 'good', text: pending.length ? `Prepared. Waiting for a power cycle: ${pending.join(', ')}` : 'Prepared'};
    },
  },
  release: {
    effect: 'Each guest gets its own settings back, and the agent stops managing it.',
    suits: ({managed}) => managed,
    preview(guest) {
      const changes = RESOURCES.filter((name) => guest[name].configured !== guest[name].has).map(
        (name) => `${NAMES[name]} ${amount(UNITS[name], guest[name].has)} → ${amount(UNITS[name], guest[name].configured)}`,
      );
      return due(sentence(changes.join(', ') || 'keeps its size'));
    },
    async run(guest) {
      /** @type {Schemas['released'] | {waits: string}} */
      const done = await send(guest, 'release');
      if ('waits' in done) return {kind: 'warn', text: `The release waits: ${done.waits}`};
      return {kind: done.attention.length ? 'warn' : 'good', text: ['Released', ...done.attention].join('; ')};
    },
  },
};

/** The number of guests whose permissions one request asks for. */
const AT_ONCE = 100;

/** The commands that the user may send to each of `guests`. @param {Guest[]} guests */
function useRights(guests) {
  const [rights, setRights] = useState(/** @type {Record<string, string[] | undefined>} */ ({}));
  const [problem, setProblem] = useState(/** @type {Error | undefined} */ (undefined));
  const unknown = guests.map(({vmid}) => vmid).filter((vmid) => !rights[vmid]).slice(0, AT_ONCE);
  useEffect(() => {
    setProblem(undefined);
    if (!unknown.length) return;
    const take = (/** @type {Schemas['session']} */ session) =>
      setRights((old) => ({...old, ...Object.fromEntries(unknown.map((vmid) => [vmid, session.guests?.[vmid] ?? []]))}));
    ask(`session?vmids=${unknown}`, 'GET', {}, 3).then(take, setProblem);
  }, [unknown.join()]);
  return {rights: unknown.length ? undefined : rights, problem};
}

/**
 * A button for each action that suits one of `guests` and that the user may take.
 * @param {{guests: Guest[], live: Live, onDone?: () => void}} props
 */
export function Actions({guests, live, onDone}) {
  const {rights, problem} = useRights(guests);
  const [open, setOpen] = useState(/** @type {{name: string, guests: Guest[]} | undefined} */ (undefined));
  const offers = Object.entries(ACTIONS)
    .map(([name, {suits}]) => ({name, guests: guests.filter((guest) => suits(guest) && rights?.[guest.vmid]?.includes(name))}))
    .filter((offer) => offer.guests.length);
  const close = (/** @type {boolean} */ hasRun) => {
    setOpen(undefined);
    if (!hasRun) return;
    outdateOverview();
    live.refresh();
    onDone?.();
  };
  return html`<${Failure} problem=${problem} />
    ${!rights && !problem && html`<${Loading} what="Checking your permissions" />`}
    ${rights && guests.length > 0 && !offers.length && html`<span class="soft">Your permissions allow no change.</span>`}
    ${offers.map((offer) => html`<button type="button" key=${offer.name} class=${offer.name === 'manage' ? 'main' : ''} onClick=${() => setOpen(offer)}>
      ${sentence(offer.name)}${guests.length > 1 && ` ${offer.guests.length}`}…
    </button>`)}
    ${open && html`<${Batch} ...${open} profiles=${live.state?.agent?.profiles ?? []} onClose=${close} />`}`;
}

/**
 * The dialog of one action. One failure does not stop the other guests; closing the dialog does.
 * @param {{name: string, guests: Guest[], profiles: string[], onClose: (hasRun: boolean) => void}} props
 */
function Batch({name, guests, profiles, onClose}) {
  const action = ACTIONS[name];
  const [steps, setSteps] = useState(/** @type {Record<number, Step | undefined>} */ ({}));
  const [phase, setPhase] = useState(/** @type {'preview' | 'ready' | 'running' | 'done'} */ ('preview'));
  const [profile, setProfile] = useState('');
  const isOpen = useRef(true);
  const each = async (/** @type {Guest[]} */ some, /** @type {Action['preview']} */ work) => {
    for (const guest of some) {
      if (!isOpen.current) return;
      const result = work(guest);
      const step = result instanceof Promise ? await result.catch(failed) : result;
      setSteps((old) => ({...old, [guest.vmid]: step}));
    }
  };
  useEffect(() => {
    each(guests, action.preview).then(() => setPhase('ready'));
    return () => (isOpen.current = false);
  }, []);
  const waiting = guests.filter(({vmid}) => steps[vmid]?.isDue);
  const run = () => {
    setPhase('running');
    each(waiting, (guest) => action.run(guest, profile)).then(() => setPhase('done'));
  };
  const count = (/** @type {string[]} */ ...kinds) => Object.values(steps).filter((step) => step && kinds.includes(step.kind)).length;
  const status = {
    preview: `Checked ${Object.keys(steps).length} of ${guests.length}…`,
    ready: 'Nothing has changed yet.',
    running: `${waiting.length} to go…`,
    done: `Finished: ${count('good')} done${count('warn', 'bad') ? `, ${count('warn', 'bad')} to check` : ''}.`,
  };
  return html`<${Dialog} title=${`${sentence(name)} ${counted(guests.length, 'guest')}`} onClose=${() => onClose(phase === 'running' || phase === 'done')}>
    <p>${action.effect}</p>
    ${name === 'manage' && phase === 'ready' && profiles.length > 1 &&
    html`<${Choice} label="Profile" value=${profile} onChange=${setProfile} options=${profiles.map((one) => [one === 'default' ? '' : one, `Profile: ${one}`])} />`}
    <div class="batch checks" tabindex="0" role="region" aria-label="Changes">
      ${guests.map((guest) => html`<${Notice} key=${guest.vmid} kind=${steps[guest.vmid]?.kind}>
        <span><${Name} vm=${guest} /></span> <span class="soft"><${TextWithCommands} text=${steps[guest.vmid]?.text ?? '…'} /></span>
      <//>`)}
    </div>
    <form method="dialog" class="buttons">
      <p class="soft" role="status">${status[phase]}</p>
      <button>${phase === 'done' ? 'Close' : phase === 'running' ? 'Stop' : 'Cancel'}</button>
      ${phase === 'ready' && waiting.length > 0 &&
      html`<button type="button" class="main" onClick=${run}>${sentence(name)} ${counted(waiting.length, 'guest')}</button>`}
    </form>
  <//>`;
}
