// Package compat compares the working tree with releases. Run it with make compat. It tests that
//
//   - the working tree opens the data of each release in the file "released", and of db53ccf,
//   - the last release runs beside the working tree, and loses nothing,
//   - the last release's examples compile, and its exported names, flags, metrics and JSON fields
//     still exist, except those in the file "breaks".
//
// The code of a release comes from the history of the clone, and is kept in ladder-compat in the
// user's cache directory, with the programs that the tests have built. That directory can be
// deleted between runs.
//
// Tests whose names begin with TestData depend on the broker's version. CI runs them on each
// version, and the others once.
package compat
