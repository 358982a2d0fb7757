// Package compat tests that the programs and the data of each release work with the working tree.
// Run it with make compat.
//
// The file "released" lists the releases. Their code comes from the history of the clone, and is
// kept in ladder-compat in the user's cache directory, with the programs that the tests have built.
// That directory can be deleted between runs.
//
// Defaults are compared if they are exported constants, belong to flags, or are written as
// cmp.Or(c.Field, constant). Other defaults need a test in their package.
//
// CI runs all tests on RabbitMQ 4.3, and repeats on 3.10 those that need a broker.
package compat
