// Package compat tests that the programs and the data of each release work with the working tree.
// Run it with make compat.
//
// The file "released" lists the releases. Their code comes from the history of the clone, and is
// kept in ladder-compat in the user's cache directory, with the programs that the tests have built.
// That directory can be deleted between runs.
//
// With -short, as in the gate of CI, a loop over releases takes only the oldest one that has the
// feature, and the two newest.
//
// Users can upgrade the root module alone. The other published modules are therefore compiled with
// the root module of the working tree, for each release from 9874131 on and for the commit of main
// that the present work began with.
//
// Defaults are compared if they are exported constants, belong to flags, or are written as
// cmp.Or(c.Field, constant). Other defaults need a test in their package.
//
// Tests whose names begin with TestData depend on the broker's version. CI runs them on each
// version, and the others once.
package compat
