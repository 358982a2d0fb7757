package main

import (
	"errors"
	"fmt"
	"runtime/debug"

	"github.com/rabbitladder/ladder/ops"
)

// completeExport reads the definitions file that --complete names, adds the internal exchanges that
// RabbitMQ omits from exports, and prints the result.
func (c *definitionsCommand) completeExport(stdio streams) error {
	if c.Holding || c.Isolate || c.Parking || len(c.Consumer) > 0 || c.VHost != "/" {
		return fmt.Errorf("%w: --complete takes everything from the export: leave out the command's other flags", errUsage)
	}
	// Collect garbage more often. With the default setting, garbage could take as much memory as
	// the input and the output together.
	defer debug.SetGCPercent(debug.SetGCPercent(20))
	file, err := readInput(*c.Complete, stdio.in, maxExportBytes)
	if err != nil {
		return fmt.Errorf("%w: --complete: %w", errUsage, err)
	}
	completed, err := ops.CompleteDefinitions(file)
	if err != nil {
		return err
	}
	if _, err := stdio.out.Write(completed.Definitions); err != nil {
		return err
	}
	fmt.Fprintf(stdio.err, "Added %s.\n", pluralize(len(completed.Added), "internal exchange"))
	if len(completed.Dropped) > 0 {
		fmt.Fprintln(stdio.err, "Dropped the bindings of these transient objects, which the export lacks:")
		printFirstLines(stdio.err, completed.Dropped)
	}
	if len(completed.Missing) == 0 {
		return nil
	}
	fmt.Fprintln(stdio.err, "These have bindings but are still missing. Add them or remove their bindings, or the import fails:")
	for _, missing := range completed.Missing {
		fmt.Fprintln(stdio.err, " ", missing)
	}
	return errors.Join(errFindings, errReported)
}
