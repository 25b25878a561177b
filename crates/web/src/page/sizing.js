// @ts-check
// The two actions on a verdict, "Set this size" and "Let it grow", and their undo.

import {html} from './preact.js';
import {days, noAdvice} from './advice.js';
import {send, stepOf} from './batch.js';
import {NAMES, RESOURCES, UNITS, configuredSize} from './data.js';
import {amount, sentence} from './show.js';
/** @import {Action, Input, Step} from './batch.js' */
/** @import {Answer, FieldEvent, Guest, Resource, Schemas} from './types.js' */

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
  /** @type {Answer<'sizes-set'>} */
  const answer = await send(guest, 'rightsize', body, method);
  const changed = RESOURCES.filter((resource) => answer[resource]);
  const step = stepOf(answer, answer.done ? 'good' : 'info');
  if (!changed.length) step.notDone ??= 'left out';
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
const FIELDS = {cpu: {unit: 'cores', size: 1, factor: 2}, memory: {unit: 'GiB', size: 1024, factor: 2}};

/** The text in the field for a maximum. An empty one keeps the present maximum. @param {Guest} guest @param {Resource} resource @param {Input} input */
function maximum(guest, resource, input) {
  const {size, factor} = FIELDS[resource];
  const proposed = isTight(guest) ? guest[resource].grow_to : (configuredSize(guest, resource) ?? 0) * factor;
  return input[resource] ?? (proposed && proposed > (guest[resource].maximum ?? guest.state?.[resource].max ?? 0) ? String(proposed / size) : '');
}

/** Whether the report proposes a higher maximum, or a preparation that is not pending already. @param {Guest} guest */
export const isTight = (guest) =>
  RESOURCES.map((resource) => guest[resource]).some(({grow_to: to, maximum: max, ceiling_is_pending: waits}) => to && !(waits && to <= (max ?? 0)));

/** Names the power cycle in the preview of a preparation, whose text has only options that are pending already. @param {Guest} guest @param {Schemas['printout']} [printout] */
export function powerCycleNote({kind, verdict, vmid}, printout) {
  if (kind !== 'qemu' || verdict === 'stopped' || !printout?.has_changes) return undefined;
  return `Most new settings apply only after a power cycle: \`qm reboot ${vmid}\``;
}

/** Stops managing the guest. @param {Guest} guest */
export async function release(guest, undoesPrepare = false) {
  const step = stepOf(await send(guest, 'release', {undo_prepare: undoesPrepare}), 'good');
  return step.notDone && undoesPrepare ? {...step, note: 'The VM stays prepared. Choose "Undo the preparation" after the release.'} : step;
}

/** Takes back what `prepare` has changed. @param {Guest} guest */
export const unprepare = async (guest) => stepOf(await send(guest, 'prepare', {undo: true}), 'good');

/** Undoes `done`, the answer to a request with the limits `limits`. @param {Guest} guest @param {Schemas['manage']} done @param {{cpu_method?: string}} limits @returns {Promise<Step>} */
async function undoGrow(guest, {command, preparation, earlier_limits: earlier}, limits) {
  if (command) return release(guest, Boolean(preparation?.done));
  const unprepared = preparation?.done ? await unprepare(guest) : undefined;
  const ranges = Object.fromEntries(RESOURCES.filter((resource) => resource in limits).map((resource) => [resource, earlier?.[resource] ?? {}]));
  const limited = stepOf(await send(guest, 'manage', {...ranges, cpu_method: limits.cpu_method && (earlier?.cpu_method ?? 'auto')}), 'good');
  return unprepared ? {...unprepared, text: unprepared.text + limited.text} : limited;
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
    const askFor = (/** @type {readonly Resource[]} */ resources) => {
      const fields = resources.map((resource) => `${NAMES[resource]} above the configured ${amount(UNITS[resource], configuredSize(guest, resource))}`);
      return /** @type {Step} */ ({kind: 'warn', text: `Enter a maximum for ${fields.join(named.length ? ', and for ' : ', or for ')}.`});
    };
    const invalid = named.filter((resource) => !(Number(maximum(guest, resource, input)) > 0));
    if (invalid.length) return askFor(invalid);
    const limitsWith = (/** @type {Schemas['manage']['earlier_limits']} */ earlier) =>
      Object.fromEntries(named.map((resource) => {
        const max = Math.ceil(Number(maximum(guest, resource, input)) * FIELDS[resource].size);
        return [resource, {min: earlier?.[resource]?.min ?? undefined, max}];
      }));
    /** @type {Answer<'manage'>} */
    const plan = await send(guest, 'manage', {...limitsWith({}), cpu_method: input.cpu_method, prepare: true, dry_run: true});
    const isAbove = (/** @type {Resource} */ resource) => plan.reach?.[resource];
    const tooLow = RESOURCES.some(isAbove) || named.length ? named.filter((resource) => !isAbove(resource)) : RESOURCES;
    if (tooLow.length) return askFor(tooLow);
    // A limit replaces both ends of the earlier one.
    const limits = {...limitsWith(plan.earlier_limits), cpu_method: input.cpu_method};
    const run = async () => {
      /** @type {Answer<'manage'>} */
      const done = await send(guest, 'manage', {...limits, prepare: true});
      return {...stepOf(done, 'good'), undo: done.printout && (() => undoGrow(guest, done, limits))};
    };
    const isDue = named.length || input.cpu_method || plan.printout?.has_changes || !guest.managed;
    return {...stepOf(plan, 'info'), note: powerCycleNote(guest, plan.printout), run: isDue ? run : undefined};
  },
};
