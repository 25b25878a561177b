// @ts-check
// The actions on one or more guests, and their buttons.

import {html, useEffect, useState} from './preact.js';
import {openBatch, send, stepOf} from './batch.js';
import {Choice, Loading} from './controls.js';
import {configuredSize} from './data.js';
import {ask} from './live.js';
import {Failure, amount, sentence} from './show.js';
import {GROW, SET_SIZE, UNDO_SIZE, isTight, release, unprepare} from './sizing.js';
/** @import {Action} from './batch.js' */
/** @import {Answer, FieldEvent, Guest, Schemas} from './types.js' */

/** The labels of the action `name`. It suits the guests for which the user has that right. @param {string} name @param {Action['suits']} suits */
const plain = (name, suits) => ({
  button: (/** @type {number | undefined} */ count) => `${sentence(name)}${count ? ` ${count}` : ''}`,
  title: (/** @type {string} */ guests) => `${sentence(name)} ${guests}`,
  suits: (/** @type {Guest} */ guest) => suits(guest) && Boolean(guest.may?.includes(name)),
});

const presentSize = (/** @type {Guest} */ {cpu, memory}) => `Has ${amount('cores', cpu.has)} and ${amount('MiB', memory.has)}`;

/** Whether a container has kept memory at its release, which another release takes back. @param {Guest} guest */
const hasKeptMemory = (guest) => guest.kind === 'lxc' && (guest.memory.has ?? 0) > (configuredSize(guest, 'memory') ?? Infinity);

/** @type {Record<string, Action>} */
const ACTIONS = {
  rightsize: SET_SIZE,
  grow: GROW,
  undo: UNDO_SIZE,
  manage: {
    ...plain('manage', ({managed, excluded}) => !managed && !excluded),
    effect: 'Each guest gets the tag of the profile, and the agent then sizes it within the limits of that profile. No guest is restarted. Release undoes this.',
    Options({live, input, set}) {
      const profiles = live.state?.agent?.profiles ?? [];
      const options = profiles.map((one) => [one === 'default' ? '' : one, `Profile: ${one}`]);
      return profiles.length > 1 && html`<${Choice} label="Profile" value=${input.profile} options=${options} onChange=${(/** @type {string} */ profile) => set({profile})} />`;
    },
    preview(guest, {profile}) {
      const reclaimable = guest.freed_live_mib > 0 ? `; ballooning can reclaim about ${amount('MiB', guest.freed_live_mib)}` : '';
      const run = async () => stepOf(await send(guest, 'manage', profile ? {profile} : {}), 'good');
      return {kind: 'info', text: presentSize(guest) + reclaimable, run};
    },
  },
  prepare: {
    ...plain('prepare', ({kind}) => kind === 'qemu'),
    effect: 'These settings let a VM change its size while it runs. Most of them apply after you shut the VM down and start it. No VM is restarted.',
    async preview(guest) {
      /** @type {Answer<'prepare'>} */
      const plan = await send(guest, 'prepare', {dry_run: true});
      const run = async () => stepOf(await send(guest, 'prepare'), 'good');
      return {...stepOf(plan, 'info'), run: plan.printout?.has_changes ? run : undefined};
    },
  },
  unprepare: {
    button: (count) => (count ? `Undo ${count === 1 ? '1 preparation' : `${count} preparations`}` : 'Undo the preparation'),
    title: (guests) => `Undo the preparation of ${guests}`,
    effect: 'Each VM gets back the settings from before "Let it grow" or "Prepare", at its next power cycle. No VM is restarted.',
    suits: ({prepared, managed, may}) => Boolean(prepared && !managed && may?.includes('prepare')),
    preview: (guest) => ({kind: 'info', text: presentSize(guest), run: () => unprepare(guest)}),
  },
  release: {
    ...plain('release', (guest) => guest.managed || hasKeptMemory(guest)),
    effect: 'The agent stops managing each guest, and restores its configured size. A guest keeps memory that it still needs.',
    Options: ({guests, input, set}) => guests.some(ACTIONS.prepare.suits) && html`<label class="option">
      <input type="checkbox" checked=${Boolean(input.unprepare)} onChange=${(/** @type {FieldEvent} */ e) => set({unprepare: e.currentTarget.checked ? 'yes' : ''})} />
      Also undo the settings of "Let it grow" and "Prepare"
    </label>`,
    preview(guest, input) {
      const run = () => release(guest, Boolean(input.unprepare) && ACTIONS.prepare.suits(guest));
      return {kind: 'info', text: presentSize(guest), run};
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
 * A button for each action that suits one of `guests` and that the user may take. `only` names some actions. `isInline`: the
 * buttons stand in a text, and leave no trace if there are none.
 * @param {{guests: Guest[], only?: string[], isInline?: boolean, onDone?: () => void}} props
 */
export function Actions({guests, only, isInline, onDone}) {
  const {rights, problem} = useRights(guests);
  const known = guests.map((guest) => ({...guest, may: rights?.[guest.vmid]}));
  const offers = Object.entries(ACTIONS).filter(([name, {suits}]) => (!only || only.includes(name)) && known.some(suits));
  const main = offers.find(([name]) => (name === 'grow' ? guests.every(isTight) : name === 'rightsize' ? !guests.every(isTight) : name === 'manage'))?.[0];
  const buttons = offers.map(([name, action]) => {
    const open = () => openBatch({action, guests: known.filter((guest) => action.suits(guest) || action.isLeftOut?.(guest)), onDone});
    return html`<button type="button" key=${name} class=${isInline ? 'small' : name === main ? 'main' : ''} onClick=${open}>
      ${action.button(guests.length > 1 ? known.filter(action.suits).length : undefined)}…
    </button>`;
  });
  if (isInline) return buttons;
  return html`<${Failure} problem=${problem} />
    ${!rights && !problem && html`<${Loading} what="Checking your permissions" />`}
    ${rights && guests.length > 0 && !only && !offers.length && html`<span class="soft">Your permissions allow no change.</span>`}
    ${buttons}`;
}
