// Numbers, times and small components that all views use. Text is always inserted as plain text, because users write
// the names.

import {html, useRef, useState} from './preact.js';
import {useNow} from './live.js';

/** The age from which a reading is shown with its age, in milliseconds. */
const OLD = 30000;

const number = new Intl.NumberFormat('en', {maximumFractionDigits: 1});
const whole = new Intl.NumberFormat('en', {maximumFractionDigits: 0});
const timeOfDay = new Intl.DateTimeFormat('en-GB', {hour: '2-digit', minute: '2-digit', second: '2-digit'});
const dayAndTime = new Intl.DateTimeFormat('en-GB', {day: 'numeric', month: 'short', hour: '2-digit', minute: '2-digit'});

/** An amount in `unit`: `3.6`, or `3.1 GiB`. Cores have no unit here. */
export function size(unit, value) {
  if (value == null) return '–';
  if (unit == 'cores') return number.format(value);
  return value < 1024 ? `${whole.format(value)} MiB` : `${number.format(value / 1024)} GiB`;
}

/** `4 cores`, `1 core`, `3.1 GiB`. */
export function amount(unit, value) {
  const text = size(unit, value);
  return unit == 'cores' && value != null ? `${text} ${text == '1' ? 'core' : 'cores'}` : text;
}

/** The limits of a size: `1 to 8 cores`. Either can be unknown. */
export function range(unit, min, max) {
  if (min == null && max == null) return '–';
  if (min == null) return `at most ${amount(unit, max)}`;
  return max == null ? `at least ${amount(unit, min)}` : `${size(unit, min)} to ${amount(unit, max)}`;
}

/** The amount in `{"cpu": 4}` or `{"memory": 4096}`. */
export const tagged = (value) => ('cpu' in value ? amount('cores', value.cpu) : amount('MiB', value.memory));

/** `8 s`, `12 min`, `3 h`, `2 days`. */
export function span(milliseconds) {
  const seconds = Math.max(0, Math.round(milliseconds / 1000));
  if (seconds < 90) return `${seconds} s`;
  if (seconds < 5400) return `${Math.round(seconds / 60)} min`;
  if (seconds < 129600) return `${Math.round(seconds / 3600)} h`;
  return `${Math.round(seconds / 86400)} days`;
}

/** A time in the browser's time zone, with the date if it is not today. */
export function clock(time) {
  const date = new Date(time);
  const isToday = date.toDateString() == new Date().toDateString();
  return isNaN(date) ? '–' : (isToday ? timeOfDay : dayAndTime).format(date);
}

export const Time = ({at}) => html`<time dateTime=${at} title=${new Date(at).toString()}>${clock(at)}</time>`;

/** The text with a capital first letter, except for names such as `vCPUs`, `root@pam`, `memory.min` and `journald`. */
export const sentence = (text) =>
  /^(?!(vm-autoscale|journald|qm|pct)\b)[a-z][a-z'-]*(?![\w@/]|\.\w)/.test(text) ? text[0].toUpperCase() + text.slice(1) : text;

/** The text for a tooltip, which cannot show code. */
export const withoutBackticks = (text) => text?.replaceAll('`', '');

/** The path of a guest in the API. */
export const place = ({kind, vmid}) => `guests/${kind ?? 'qemu'}/${vmid}`;

/** `VM 101`, `container 201`. */
export const named = ({kind, vmid}) => `${kind == 'lxc' ? 'container' : 'VM'} ${vmid}`;

/** The number and the name of a guest, and a label if it is a container. */
export const Name = ({vm}) => html`<strong>${vm.vmid}</strong> ${vm.name}${vm.kind == 'lxc' && html` <small class="tag">container</small>`}`;

/** The text of an event without the name of its guest. */
export const bare = (text) => text.replace(/^(VM|CT) \d+( \(.*?\))?: /, '');

/**
 * A number with its reading, in the form of `form`. An outdated number is grey and has its age; an unknown one is a dash
 * with the reason.
 */
export function Reading({unit, value, reading, form = size}) {
  const at = reading?.known?.at;
  const age = useNow((time) => time - Date.parse(at) > OLD && span(time - Date.parse(at)), at);
  if (value == null) {
    const why = reading?.unknown ?? 'unknown';
    return html`<span class="unknown" title=${withoutBackticks(why)}>–<span class="hidden"> ${why}</span></span>`;
  }
  if (!age) return html`<span>${form(unit, value)}</span>`;
  return html`<span class="old">${form(unit, value)} <small>${age} old</small></span>`;
}

/** A message of the kind `info`, `good`, `warn` or `bad`. The sign has the same meaning as the colour. */
export function Notice({kind = 'info', children}) {
  const sign = {info: 'i', good: '✓', warn: '!', bad: '✕'}[kind];
  return html`<div class="notice ${kind}" role=${kind == 'bad' ? 'alert' : 'status'}>
    <span class="sign" aria-hidden="true">${sign}</span>
    <div>${children}</div>
  </div>`;
}

/** The message for a failed request. */
export const Failure = ({problem}) => problem && html`<${Notice} kind="bad"><${TextWithCommands} text=${sentence(problem.message)} />.<//>`;

/**
 * A text in which command lines can be copied: those in backticks, and `qm set …`, `pct set …`, `pvesh set …` at its
 * end.
 */
export function TextWithCommands({text}) {
  const parts = text.split(/`([^`]+)`|((?:qm|pct|pvesh) set \S+(?: --[\w-]+ (?:'[^']*'|[^\s;']+))+)/);
  const code = (part) => (part.includes(' ') ? html`<${Command} line=${part} />` : html`<code>${part}</code>`);
  return parts.map((part, index) => part && (index % 3 ? code(part) : part));
}

/** A command line with a button that copies it. */
export function Command({line}) {
  const [isCopied, setCopied] = useState(false);
  const code = useRef();
  const copy = async () => {
    try {
      await navigator.clipboard.writeText(line);
    } catch {
      // The browser does not permit it. The line is selected, so that the user can copy it.
      return getSelection().selectAllChildren(code.current);
    }
    setCopied(true);
    setTimeout(() => setCopied(false), 2000);
  };
  return html`<span class="command"><code ref=${code}>${line}</code>
    <button type="button" class="small" onClick=${copy} aria-label="Copy ${line}">${isCopied ? 'Copied' : 'Copy'}</button>
  </span>`;
}

/** A list of events, newest first. `none` is the text for an empty list. */
export function Events({events, withVm, none = 'No events yet.'}) {
  if (!events.length) return html`<p class="soft" role="status">${none}</p>`;
  return html`<ol class="events">
    ${events.toReversed().map((event) => {
      const {kind, sign} = eventMarker(event);
      const text = withVm ? event.text : bare(event.text);
      return html`<li class=${kind}>
        <span class="sign" aria-hidden="true">${sign}</span>
        <${Time} at=${event.at} />
        <span><${TextWithCommands} text=${sentence(text)} /></span>
      </li>`;
    })}
  </ol>`;
}

/** Whether a change has this reason, also if the guest got less than the policy asked for. */
const isBecause = (reason, code) => Boolean(reason) && (reason.code == code || isBecause(reason.why, code));

/** The sign and the kind of an event, for lists and charts. */
export function eventMarker({event, change, outcome}) {
  if (event == 'changed') {
    const {from, to, reason} = change;
    // The kernel killed a process in the VM. The character after the sign prevents a coloured emoji.
    if (isBecause(reason, 'program_killed')) return {kind: 'bad', sign: '☠\uFE0E'};
    const word = typeof outcome == 'string' ? outcome : Object.keys(outcome)[0];
    if (['partial', 'pending', 'skipped'].includes(word)) return {kind: 'warn', sign: '!'};
    if (word != 'applied') return {kind: 'bad', sign: '✕'};
    if (isBecause(reason, 'short_of_memory')) return {kind: 'warn', sign: '▲!'};
    return (to.cpu ?? to.memory) > (from.cpu ?? from.memory) ? {kind: 'grew', sign: '▲'} : {kind: 'shrank', sign: '▼'};
  }
  if (event == 'program_killed') return {kind: 'bad', sign: '☠\uFE0E'};
  if (['by_hand', 'command', 'taken_over', 'released', 'deselected'].includes(event)) return {kind: 'person', sign: '◆'};
  if (event == 'recovered') return {kind: 'good', sign: '✓'};
  const isBad = ['degraded', 'config_rejected', 'wants_more', 'host_limit', 'breaker_opened'].includes(event);
  return isBad ? {kind: 'warn', sign: '!'} : {kind: 'info', sign: '·'};
}
