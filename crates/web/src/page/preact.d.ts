// The types of the library that the server has under the name preact.js. That is the bundle of htm 3.1.1, which contains
// Preact 10.5.14, so package.json names that version for the types.

export {html, render} from 'htm/preact';
export * from 'preact/hooks';
