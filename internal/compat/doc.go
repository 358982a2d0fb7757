// Package compat tests that the programs and the data of each release work with the working tree.
// Run it with make compat.
//
// The file "released" lists the releases. Their code comes from the history of the clone, and is
// kept in ladder-compat in the user's cache directory.
//
// Tests whose names begin with TestData depend on the broker's version. CI runs them on each
// version, and the others once.
package compat
