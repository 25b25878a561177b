// @ts-check
// The actions on one or more guests, and their buttons.

import {html, useEffect, useState} from './preact.js';
import {changes} from './actions.js';
import {openBatch, send, stepOf} from './batch.js';
import {Choice, Loading} from './controls.js';
import {RESOURCES, configuredSize} from './data.js';
import {ask} from './live.js';
import {Failure, amount, sentence, tagged} from './show.js';
import {GROW, SET_SIZE, UNDO_SIZE, isTight, powerCycleNote, release, unprepare} from './sizing.js';
/** @import {Action, Input} from './batch.js' */
/** @import {Answer, FieldEvent, Guest, Range, Schemas} from './types.js' */

/** The labels of the action `name`. It suits the guests for which the user has that right. @param {string} name @param {Action['suits']} suits */
const plain = (name, suits) => ({
  button: (/** @type {number | undefined} */ count) => `${sentence(name)}${count ? ` ${count}` : ''}`,
  title: (/** @type {string} */ guests) => `${sentence(name)} ${guests}`,
  suits: (/** @type {Guest} */ guest) => suits(guest) && Boolean(guest.may?.includes(name)),
});

const presentSize = (/** @type {Guest} */ {cpu, memory}) => `Has ${amount('cores', cpu.has)} and ${amount('MiB', memory.has)}`;

/** Whether a container has kept memory at a forced release, which another release takes back. @param {Guest} guest */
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
      return {...stepOf(plan, 'info'), note: powerCycleNote(guest, plan.printout), run: plan.printout?.has_changes ? run : undefined};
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
    effect: 'The agent stops managing each guest, and restores its configured size. The release waits while a guest needs more than that size, or while the node lacks the memory for it.',
    Options: ({guests, input, set}) => guests.some(ACTIONS.prepare.suits) && html`<label class="option">
      <input type="checkbox" checked=${Boolean(input.unprepare)} onChange=${(/** @type {FieldEvent} */ e) => set({unprepare: e.currentTarget.checked ? 'yes' : ''})} />
      Also undo the settings of "Let it grow" and "Prepare"
    </label>`,
    async preview(guest, input) {
      const undoes = Boolean(input.unprepare) && ACTIONS.prepare.suits(guest);
      const step = stepOf(await send(guest, 'release', {undo_prepare: undoes, dry_run: true}), 'info');
      const note = guest.prepared && !input.unprepare ? 'The VM stays prepared.' : undefined;
      return {...step, text: `${presentSize(guest)}\n${step.text}`, note, run: () => release(guest, undoes)};
    },
  },
};

/** The recommended changes that wait for approval, and that the user may make. @param {Guest} guest */
const recommended = ({state, may}) =>
  RESOURCES.filter((resource) => state?.[resource].recommended != null && state[resource].allocation != null && may?.includes(`apply ${resource}`))
    .map((resource) => ({resource, from: {[resource]: state?.[resource].allocation}, to: {[resource]: state?.[resource].recommended}}));

/** Makes the recommended change of one resource. @param {Range['resource']} resource @returns {Action} */
function applyTo(resource) {
  const changeOf = (/** @type {Guest} */ guest) => recommended(guest).filter((one) => one.resource === resource).map(({from, to}) => ({from, to}));
  return {
    button: () => 'Apply',
    title: (guests) => `Apply the change of ${guests}`,
    effect: 'The agent makes the change that it recommends now. The mode of the guest stays as it is.',
    suits: (guest) => changeOf(guest).length > 0,
    preview: (guest) => ({
      kind: 'info',
      text: changeOf(guest).map(({from, to}) => `${tagged(from)} → ${tagged(to)}`).join(),
      async run() {
        const answer = await send(guest, 'apply', {resource, expect: changeOf(guest)});
        if (!Array.isArray(answer)) return stepOf(answer, 'good');
        return {kind: answer.every(({outcome}) => outcome === 'applied') ? 'good' : 'bad', text: changes(answer)};
      },
    }),
  };
}

/**
 * The action that takes the remedy of `range`. The other remedies are a power cycle, an edit of the file, or a step elsewhere.
 * @param {Guest} guest @param {Range} range
 * @returns {{action: Action, label?: string, input?: Input} | undefined}
 */
function actionFor({kind}, {remedy, resource, size, max}) {
  const grow = (/** @type {string} */ label, /** @type {Input} */ input) => ({action: GROW, label, input: {cpu: '', memory: '', ...input}});
  switch (remedy?.code) {
    case 'allow_preparation':
    case 'prepare':
      // The cores of a container follow a maximum that comes with the preparation.
      return kind === 'lxc' ? grow('Prepare', {cpu: String(max)}) : {action: ACTIONS.prepare};
    case 'use_cpu_limit':
      return grow('Use a CPU limit', {cpu_method: 'cpulimit'});
    case 'raise_maximum':
      return grow('Raise the maximum', {[resource]: String(resource === 'cpu' ? 2 * size : (2 * size) / 1024)});
    case 'apply':
      return {action: applyTo(resource)};
  }
}

/**
 * A function that gives the button for the remedy of a range of one of `guests`, if the page has one and the user may use it.
 * @param {Guest[]} guests
 */
export function useRemedies(guests) {
  const {rights} = useRights(guests.filter((guest) => guest.state?.ranges?.some((range) => actionFor(guest, range))));
  return (/** @type {Guest} */ guest, /** @type {Range} */ range) => {
    const known = {...guest, may: rights?.[guest.vmid]};
    const {action, label, input} = actionFor(guest, range) ?? {};
    if (!action?.suits(known)) return null;
    return html` <button type="button" class="small" onClick=${() => openBatch({action, guests: [known], input})}>${label ?? action.button()}…</button>`;
  };
}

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
