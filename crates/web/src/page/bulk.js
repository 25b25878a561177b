// @ts-check
// The actions on one or more guests, and their buttons.

import {html, useEffect, useState} from './preact.js';
import {openBatch, send} from './batch.js';
import {Choice, Loading} from './controls.js';
import {NAMES, RESOURCES, UNITS, configuredSize} from './data.js';
import {ask} from './live.js';
import {Failure, amount, sentence} from './show.js';
import {GROW, SET_SIZE, UNDO_SIZE, isTight, release} from './sizing.js';
/** @import {Action, Step} from './batch.js' */
/** @import {FieldEvent, Guest, Schemas} from './types.js' */

/** The labels of the action `name`. It suits the guests for which the user has that right. @param {string} name @param {Action['suits']} suits */
const plain = (name, suits) => ({
  button: (/** @type {number | undefined} */ count) => `${sentence(name)}${count ? ` ${count}` : ''}`,
  title: (/** @type {string} */ guests) => `${sentence(name)} ${guests}`,
  suits: (/** @type {Guest} */ guest) => suits(guest) && Boolean(guest.may?.includes(name)),
});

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
      const {cpu, memory, freed_live_mib: freed} = guest;
      const reclaimable = freed > 0 ? `; ballooning can reclaim about ${amount('MiB', freed)}` : '';
      /** @returns {Promise<Step>} */
      const run = async () => {
        /** @type {Schemas['manage']} */
        const done = await send(guest, 'manage', profile ? {profile} : {});
        return {kind: 'good', text: `Managed with the profile ${done.profile}`};
      };
      return {kind: 'info', text: `Has ${amount('cores', cpu.has)} and ${amount('MiB', memory.has)}${reclaimable}`, run};
    },
  },
  prepare: {
    ...plain('prepare', ({kind}) => kind === 'qemu'),
    effect: 'These settings let a VM change its size while it runs. Most of them apply after you shut the VM down and start it. No VM is restarted.',
    async preview(guest) {
      /** @type {Schemas['prepare']} */
      const {command, not_advised = [], not_known = []} = await send(guest, 'prepare', {dry_run: true});
      const note = [...not_advised, ...not_known].map((why) => `${sentence(why)}.`).join(' ');
      /** @returns {Promise<Step>} */
      const run = async () => {
        /** @type {Schemas['prepare']} */
        const {done, pending} = await send(guest, 'prepare');
        if (!done) return {kind: 'warn', text: 'Nothing was changed'};
        return {kind: 'good', text: pending.length ? `Prepared. Waiting for a power cycle: ${pending.join(', ')}` : 'Prepared'};
      };
      return command ? {kind: 'info', text: `\`${command}\``, note, run} : {kind: 'info', text: 'Nothing to change.', note};
    },
  },
  release: {
    ...plain('release', ({managed}) => managed),
    effect: "Each guest gets its configured size back, and the agent stops managing it.",
    Options: ({guests, input, set}) => guests.some(ACTIONS.prepare.suits) && html`<label class="option">
      <input type="checkbox" checked=${Boolean(input.unprepare)} onChange=${(/** @type {FieldEvent} */ e) => set({unprepare: e.currentTarget.checked ? 'yes' : ''})} />
      Also undo the settings of "Let it grow" and "Prepare"
    </label>`,
    preview(guest, input) {
      const changes = RESOURCES.filter((name) => guest[name].configured !== guest[name].has).map(
        (name) => `${NAMES[name]} ${amount(UNITS[name], guest[name].has)} → ${amount(UNITS[name], configuredSize(guest, name))}`,
      );
      const run = () => release(guest, Boolean(input.unprepare) && ACTIONS.prepare.suits(guest));
      return {kind: 'info', text: sentence(changes.join(', ') || 'keeps its size'), run};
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
