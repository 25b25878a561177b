// The types of the library that the server has under the name preact.js.

export {html, render} from 'htm/preact';
export * from 'preact/hooks';
