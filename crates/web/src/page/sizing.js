// @ts-check
// The two actions on a verdict, "Set this size" and "Let it grow", and their undo.

import {html} from './preact.js';
import {days, noAdvice} from './advice.js';
import {send} from './batch.js';
import {NAMES, RESOURCES, UNITS, configuredSize} from './data.js';
import {amount, sentence} from './show.js';
/** @import {Action, Input, Step} from './batch.js' */
/** @import {FieldEvent, Guest, Resource, Schemas} from './types.js' */

const sentences = (/** @type {unknown[]} */ ...all) => all.filter(Boolean).map((one) => sentence(one).replace(/\.?$/, '.')).join(' ');

/** The resources for which `has` is true and which the user may change. @param {Guest} guest @param {(resource: Resource) => unknown} has */
const permitted = (guest, has) => RESOURCES.filter((resource) => has(resource) && guest.may?.includes(`rightsize ${resource}`));
const advised = (/** @type {Guest} */ guest) => permitted(guest, (resource) => guest[resource].advised);
const resized = (/** @type {Guest} */ guest) => permitted(guest, (resource) => guest.rightsized?.[resource]);

/**
 * Sends a request of `rightsize`, and describes its answer.
 * @param {Guest} guest @param {'POST' | 'DELETE'} method @param {object} body
 */
async function resize(guest, method, body) {
  /** @type {Schemas['sizes-set']} */
  const answer = await send(guest, 'rightsize', body, method);
  const changed = RESOURCES.filter((resource) => answer[resource]);
  const changes = changed.map((resource) => {
    const {from, to, pending} = answer[resource] ?? {};
    return `${NAMES[resource]} ${amount(UNITS[resource], from)} → ${amount(UNITS[resource], to)} ${pending ? 'at the next power cycle' : 'now'}`;
  });
  const remarks = [...answer.left_out.map(({resource, why}) => `${NAMES[resource]} left out: ${why}`), ...answer.warnings];
  /** @type {Step} */
  const step = {kind: remarks.length ? 'warn' : answer.done ? 'good' : 'info', text: sentences(...changes, ...remarks) || 'Nothing to change.'};
  return {changed, step};
}

/** @param {Guest} guest @param {Resource[]} resources */
const restore = (guest, resources, dry_run = false) => resize(guest, 'DELETE', {dry_run, resource: resources.length === 1 ? resources[0] : undefined});

/** @type {Action} */
export const SET_SIZE = {
  button: (count) => (count ? `Set ${count === 1 ? '1 size' : `${count} sizes`}` : 'Set this size'),
  title: (guests) => `Set the size of ${guests}`,
  effect: 'The recommended size becomes the configured size of each guest, whether it is managed or not. No guest is restarted. Java, Node.js and databases size themselves by the total memory, and may not start with less.',
  suits: (guest) => advised(guest).length > 0,
  isLeftOut: (guest) => RESOURCES.some((resource) => noAdvice(guest, resource)),
  async preview(guest) {
    const reasons = RESOURCES.map((resource) => noAdvice(guest, resource));
    const sizes = Object.fromEntries(advised(guest).map((resource) => [resource, guest[resource].advised]));
    if (!advised(guest).length) return {kind: 'info', text: `Left out. ${sentences(...reasons)}`};
    const {changed, step} = await resize(guest, 'POST', {...sizes, dry_run: true});
    if (!changed.length) return step;
    const peaks = changed.map((resource) => `${amount(UNITS[resource], guest[resource].peak)} in ${days(guest[resource].days)}`);
    const frees = changed.includes('memory') && guest.freed_mib > 0 && `will free ${amount('MiB', guest.freed_mib)}`;
    const run = async () => {
      const done = await resize(guest, 'POST', Object.fromEntries(changed.map((resource) => [resource, sizes[resource]])));
      return {...done.step, undo: done.changed.length ? async () => (await restore(guest, done.changed)).step : undefined};
    };
    return {...step, note: sentences(frees, `peak: ${peaks.join(', ')}`, ...reasons), run};
  },
};

/** @type {Action} */
export const UNDO_SIZE = {
  button: (count) => (count ? `Undo ${count === 1 ? '1 size' : `${count} sizes`}` : 'Undo the size'),
  title: (guests) => `Undo the size of ${guests}`,
  effect: 'Each guest gets the size back that it had before "Set this size". No guest is restarted.',
  suits: (guest) => resized(guest).length > 0,
  async preview(guest) {
    const {changed, step} = await restore(guest, resized(guest), true);
    return {...step, run: changed.length ? async () => (await restore(guest, changed)).step : undefined};
  },
};

/** The unit of each field, its size in the unit of the API, and the factor for a guest for which the report proposes no maximum. */
const FIELDS = {cpu: {unit: 'cores', size: 1, factor: 2}, memory: {unit: 'GiB', size: 1024, factor: 1.5}};

/** The text in the field for a maximum. An empty one keeps the present maximum. @param {Guest} guest @param {Resource} resource @param {Input} input */
function maximum(guest, resource, input) {
  const {size, factor} = FIELDS[resource];
  const proposed = isTight(guest) ? guest[resource].grow_to : (configuredSize(guest, resource) ?? 0) * factor;
  return input[resource] ?? (proposed && proposed > (guest[resource].maximum ?? guest.state?.[resource].max ?? 0) ? String(proposed / size) : '');
}

/** Whether the report proposes a higher maximum, or a preparation that is not pending already. @param {Guest} guest */
export const isTight = (guest) =>
  RESOURCES.map((resource) => guest[resource]).some(({grow_to: to, maximum: max, ceiling_is_pending: waits}) => to && !(waits && to <= (max ?? 0)));

/** How far the guest will be able to grow: at once, and after a power cycle. @param {Schemas['manage']} answer */
function plannedGrowth({reach: all}) {
  const ranges = RESOURCES.map((resource) => {
    if (!all?.[resource]) return '';
    const {size, now, prepared} = all[resource];
    const show = (/** @type {number} */ value) => amount(UNITS[resource], value);
    const live = now ?? size;
    const steps = [live > size && `to ${show(live)} now`, prepared > live && `to ${show(prepared)} after a power cycle`].filter(Boolean);
    return `${NAMES[resource]} ${steps.length ? 'can' : 'cannot'} grow from ${show(size)} ${steps.join(', and ')}`.trim();
  });
  return sentences(...ranges);
}

/** Takes back what `prepare` has changed, and says so. @param {Guest} guest */
async function unprepare(guest) {
  /** @type {Schemas['prepare']} */
  const {undone, warnings} = await send(guest, 'prepare', {undo: true});
  const {restored = [], kept = []} = undone ?? {};
  return {restored, remarks: [...(kept.length ? [`changed by somebody else, and kept: ${kept.join(', ')}`] : []), ...warnings]};
}

/**
 * Stops managing the guest. The undo of `prepare` comes last, because Proxmox VE refuses a balloon above the memory that it leaves pending.
 * @param {Guest} guest @returns {Promise<Step>}
 */
export async function release(guest, undoesPrepare = false) {
  /** @type {Schemas['released'] | {waits: string}} */
  const done = await send(guest, 'release');
  const {restored, remarks} = undoesPrepare ? await unprepare(guest) : {restored: [], remarks: []};
  // The notes are about a preparation that stays.
  const ofRelease = 'waits' in done ? [`the release waits: ${done.waits}`] : [...done.attention, ...(undoesPrepare ? [] : done.notes ?? [])];
  const all = [...remarks, ...ofRelease];
  return {kind: all.length ? 'warn' : 'good', text: sentences(!('waits' in done) && 'released', restored.length && `restored: ${restored.join(', ')}`, ...all)};
}

/** Undoes `done`, the answer to a request with the limits `limits`. @param {Guest} guest @param {Schemas['manage']} done @param {{cpu_method?: string}} limits @returns {Promise<Step>} */
async function undoGrow(guest, {command, preparation, earlier_limits: earlier}, limits) {
  if (command) return release(guest, Boolean(preparation?.done));
  const unprepared = preparation?.done ? await unprepare(guest) : undefined;
  const ranges = Object.fromEntries(RESOURCES.filter((resource) => resource in limits).map((resource) => [resource, earlier?.[resource] ?? {}]));
  await send(guest, 'manage', {...ranges, cpu_method: limits.cpu_method && (earlier?.cpu_method ?? 'auto')});
  return {kind: unprepared?.remarks.length ? 'warn' : 'good', text: sentences('has its earlier maximum again', ...(unprepared?.remarks ?? []))};
}

/** @type {Action} */
export const GROW = {
  button: (count) => (count ? `Let ${count} grow` : 'Let it grow'),
  title: (guests) => `Let ${guests} grow`,
  effect: 'The agent manages each guest, and adds CPU or memory when the guest needs it, up to the maximum. A VM gets the settings that this needs. A CPU limit also serves Windows and needs nothing in the guest, but it throttles the guest, and licences can count all cores. No guest is restarted.',
  suits: ({may, excluded}) => !excluded && Boolean(may?.includes('grow')),
  GuestOptions: ({guest, input, set}) => html`<div class="maximum">
    Maximum
    ${RESOURCES.map((resource) => html`<label>
      <input type="number" min="0" step=${resource === 'cpu' ? 1 : 'any'} placeholder="same" value=${maximum(guest, resource, input)}
        aria-label=${`Maximum of ${guest.vmid}, in ${FIELDS[resource].unit}`} onInput=${(/** @type {FieldEvent} */ e) => set({[resource]: e.currentTarget.value})} />
      ${FIELDS[resource].unit}
    </label>`)}
  </div>
  ${guest.kind === 'qemu' && html`<label class="option">
    <input type="checkbox" checked=${Boolean(input.cpu_method)}
      onChange=${(/** @type {FieldEvent} */ e) => set({cpu_method: e.currentTarget.checked ? 'cpulimit' : undefined})} />
    Use a CPU limit instead of hotplug
  </label>`}`,
  async preview(guest, input) {
    const named = RESOURCES.filter((resource) => maximum(guest, resource, input) !== '');
    const limitsWith = (/** @type {Schemas['manage']['earlier_limits']} */ earlier) =>
      Object.fromEntries(named.map((resource) => {
        const max = Math.ceil(Number(maximum(guest, resource, input)) * FIELDS[resource].size);
        return [resource, {min: earlier?.[resource]?.min ?? undefined, max}];
      }));
    /** @type {Schemas['manage']} */
    const plan = await send(guest, 'manage', {...limitsWith({}), cpu_method: input.cpu_method, prepare: true, dry_run: true});
    const isAbove = (/** @type {Resource} */ resource) => plan.reach?.[resource];
    if (!named.every(isAbove) || !RESOURCES.some(isAbove)) return {kind: 'warn', text: "Enter a maximum above the configured size."};
    // A limit replaces both ends of the earlier one.
    const limits = {...limitsWith(plan.earlier_limits), cpu_method: input.cpu_method};
    /** @returns {Promise<Step>} */
    const run = async () => {
      /** @type {Schemas['manage']} */
      const done = await send(guest, 'manage', {...limits, prepare: true});
      const warnings = done.preparation?.warnings ?? [];
      const ranges = (done.reach?.ranges ?? []).filter(({max, size}) => max > size);
      // A preparation that waits for its power cycle has succeeded.
      const isOpen = warnings.length || ranges.some((range) => range.needs_attention && range.hindrance?.code !== 'power_cycle');
      const text = sentences(...ranges.map((range) => range.text), ...warnings);
      return {kind: isOpen ? 'warn' : 'good', text, note: sentences(...(done.preparation?.notes ?? [])), undo: () => undoGrow(guest, done, limits)};
    };
    const {command, costs = [], warnings = [], notes = []} = plan.preparation ?? {};
    const isDue = named.length || command || !guest.managed;
    const note = sentences(...(plan.reach?.not_advised ?? []), ...warnings, notes[0], !isDue && 'nothing to change');
    return {kind: 'info', text: plannedGrowth(plan), note, details: command ? `\`${command}\` ${sentences(...costs)}` : undefined, run: isDue ? run : undefined};
  },
};
