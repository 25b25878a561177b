// The configuration: the active settings, and an editor for root@pam that shows the faults with their lines, and the
// changes.

import {html, useEffect, useRef, useState} from './preact.js';
import {ask, useData} from './live.js';
import {Choice} from './controls.js';
import {Examples} from './examples.js';
import {Failure, Notice, Time, sentence} from './show.js';

/** The pause after the last key press before the text is checked, in milliseconds. */
const PAUSE = 400;

/** The file with the settings of all nodes. It does not exist before the first change. */
const FILE = '/etc/pve/vm-autoscale/config.yaml';

/**
 * Keeps only the faults and warnings in the cluster's file, because those in the node's own file cannot be corrected
 * here.
 */
const ofCluster = (checked) => {
  const own = (found) => found?.filter(({scope}) => scope == 'cluster');
  return {...checked, faults: own(checked.faults), warnings: own([...(checked.warnings ?? []), ...(checked.overridden ?? [])])};
};

/** The origin of a setting: `built-in`, or the line of a file. */
const place = (from) => (from.file ? `line ${from.file.line} of the ${from.file.scope}'s file` : from);

export function Settings({live, session}) {
  const [round, setRound] = useState(0);
  const [saved, setSaved] = useState();
  const {data, problem} = useData('config', round);
  const [subject, setSubject] = useState('');
  const [profile, setProfile] = useState('');
  const profiles = [['', 'With its own profile'], ...(live.state?.agent?.profiles ?? []).map((name) => [`&profile=${name}`, `With the profile ${name}`])];
  const chosen = useData(subject && `config?${subject}${profile}`, round);
  const subjects = [
    ['', 'The node and the default profile'],
    ...(live.state?.vms ?? []).map(({vmid, name}) => [`vmid=${vmid}`, `${vmid} ${name}`]),
  ];
  if (!data) return problem ? html`<${Failure} problem=${problem} />` : html`<p class="soft" role="status">Reading the configuration…</p>`;
  const config = {...ofCluster(data), ...(data.cluster ?? {file: FILE, text: ''})};
  return html`<h1>Configuration</h1>
    <${Failure} problem=${problem} />
    ${session.may.has('configure') &&
    html`<${Editor} key=${config.digest} config=${config} saved=${saved}
      again=${(saved) => (setSaved(saved), setRound(round + 1))} />`}
    <section class="card">
      <div class="filters">
        <h2>Active settings</h2>
        <${Choice} label="Settings of" value=${subject} options=${subjects} onChange=${setSubject} />
        ${subject && html`<${Choice} label="Profile" value=${profile} options=${profiles} onChange=${setProfile} />`}
      </div>
      <${Failure} problem=${chosen.problem} />
      <div class="scroll" tabindex="0" role="region" aria-label="Active settings">
        <table class="numbers settings">
          <thead><tr><th scope="col">Setting</th><th scope="col">Value</th><th scope="col">From</th></tr></thead>
          <tbody>
            ${((subject ? chosen.data : data)?.effective ?? []).map(
              ({key, value, from}) => html`<tr key=${key}><th scope="row"><code>${key}</code></th><td><code>${value}</code></td><td class="soft">${place(from)}</td></tr>`,
            )}
          </tbody>
        </table>
      </div>
    </section>`;
}

/**
 * The text that is not saved, and the digest of the file that it is based on. It outlives the editor, because another view
 * or the end of the login removes the editor.
 */
let draft = {};
addEventListener('beforeunload', (event) => draft.text != null && event.preventDefault());

/** `again` loads the text again; `saved` is the time at which this page saved it. */
function Editor({config, saved, again}) {
  const [text, setText] = useState(draft.text ?? config.text);
  const [checked, setChecked] = useState(config);
  const [outcome, setOutcome] = useState();
  const [isBusy, setBusy] = useState(false);
  const lines = useRef();
  const isOther = text != config.text;
  const isOvertaken = isOther && draft.text != null && draft.digest != config.digest;
  useEffect(() => {
    draft = isOther ? {digest: config.digest, ...draft, text} : {};
    setOutcome();
    if (!isOther) return setChecked(config);
    let isWanted = true;
    const take = (checked) => isWanted && setChecked(checked);
    const timer = setTimeout(() => ask('config/check', 'POST', {text}).then((checked) => take(ofCluster(checked)), (problem) => take({problem})), PAUSE);
    return () => {
      isWanted = false;
      clearTimeout(timer);
    };
  }, [text]);
  const faults = checked.faults ?? [];
  const save = async () => {
    setBusy(true);
    setOutcome();
    try {
      await ask('config', 'PUT', {text, digest: config.digest});
      draft = {};
      again(new Date().toISOString());
    } catch (problem) {
      setOutcome(problem);
      setBusy(false);
    }
  };
  const canSave = !isBusy && !faults.length;
  const wrong = new Set(faults.map((fault) => fault.line));
  const count = text.split('\n').length;
  return html`<section class="card">
    <h2><code>${config.file}</code></h2>
    <${Examples} text=${text} onChange=${setText} />
    <div class="editor">
      <div class="lines" ref=${lines} aria-hidden="true">
        ${Array.from({length: count}, (_, i) => html`<span class=${wrong.has(i + 1) ? 'wrong' : ''}>${i + 1}</span>`)}
      </div>
      <textarea
        aria-label=${config.file}
        aria-invalid=${faults.length > 0}
        spellcheck="false"
        placeholder="# Settings for all nodes. The file of a node takes precedence."
        wrap="off"
        rows=${Math.min(30, count + 1)}
        value=${text}
        onInput=${(e) => setText(e.target.value)}
        onScroll=${(e) => (lines.current.scrollTop = e.target.scrollTop)}
      ></textarea>
    </div>
    <${Failure} problem=${checked.problem} />
    ${faults.map((fault) => html`<${Notice} kind="bad" key=${fault.line + fault.message}>Line ${fault.line}: ${fault.message}<//>`)}
    ${checked.warnings?.map((fault) => html`<${Notice} kind="warn" key=${fault.line + fault.message}>Line ${fault.line}: ${fault.message}<//>`)}
    ${saved && !isOther && html`<${Notice} kind="good">Saved <${Time} at=${saved} />.<//>`}
    ${isOvertaken && !outcome &&
    html`<${Notice} kind="warn">The file has changed since you began this text. Save replaces those changes, and Undo discards your text.<//>`}
    ${isOther &&
    html`<h3>What would change</h3>
      <pre class="diff" tabindex="0">${difference(config.text.split('\n'), text.split('\n')).map(
        ([sign, line]) => html`<span class=${sign == '+' ? 'plus' : 'minus'}>${sign} ${line}${'\n'}</span>`,
      )}</pre>
      <div class="buttons">
        <button type="button" onClick=${() => setText(config.text)}>Undo</button>
        <button type="button" class="main" aria-disabled=${!canSave} onClick=${() => canSave && save()}>${isBusy ? 'Saving…' : 'Save'}</button>
      </div>`}
    ${outcome &&
    html`<${Notice} kind="bad">
      ${sentence(outcome.message)}. ${outcome.code == 'changed' &&
      html`<button type="button" onClick=${() => ((draft = {digest: outcome.data.digest ?? undefined, text}), again())}>Compare my text with theirs</button>
        <button type="button" onClick=${() => ((draft = {}), again())}>Discard my text</button>`}
    <//>`}
  </section>`;
}

/** The largest size of the table for a comparison. For larger texts, only the common beginning and end are detected. */
const CELLS = 4e6;

/** The lines that are only in `old` (-), and those that are only in `new_` (+). */
export function difference(old, new_) {
  let begin = 0;
  while (begin < old.length && begin < new_.length && old[begin] == new_[begin]) begin++;
  let end = 0;
  while (end < Math.min(old.length, new_.length) - begin && old.at(-1 - end) == new_.at(-1 - end)) end++;
  const [a, b] = [old, new_].map((lines) => lines.slice(begin, lines.length - end));
  const all = (lines, sign) => lines.map((line) => [sign, line]);
  if (a.length * b.length > CELLS) return [...all(a, '-'), ...all(b, '+')];
  // `common[i][j]` is the largest number of common lines in the rest of `a` from `i` on and of `b` from `j` on.
  const common = Array.from({length: a.length + 1}, () => new Uint16Array(b.length + 1));
  for (let i = a.length - 1; i >= 0; i--) {
    for (let j = b.length - 1; j >= 0; j--) {
      common[i][j] = a[i] == b[j] ? common[i + 1][j + 1] + 1 : Math.max(common[i + 1][j], common[i][j + 1]);
    }
  }
  const changed = [];
  let [i, j] = [0, 0];
  while (i < a.length && j < b.length) {
    if (a[i] == b[j]) [i, j] = [i + 1, j + 1];
    else if (common[i + 1][j] >= common[i][j + 1]) changed.push(['-', a[i++]]);
    else changed.push(['+', b[j++]]);
  }
  return [...changed, ...all(a.slice(i), '-'), ...all(b.slice(j), '+')];
}
