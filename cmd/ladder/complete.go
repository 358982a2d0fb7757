package main

import (
	"errors"
	"fmt"
	"runtime/debug"

	"github.com/rabbitladder/ladder/ops"
)

// complete prints the export of --complete with the exchanges that RabbitMQ has left out.
func (c *definitionsCommand) complete(with streams) error {
	if c.Holding || c.Isolate || c.Parking || len(c.Consumer) > 0 || c.VHost != "/" {
		return fmt.Errorf("%w: --complete takes everything from the export: leave out the command's other flags", errUsage)
	}
	// By default, garbage could grow as large as the file and the result together.
	defer debug.SetGCPercent(debug.SetGCPercent(20))
	file, err := readInput(*c.Complete, with.in, maxExport)
	if err != nil {
		return fmt.Errorf("%w: --complete: %w", errUsage, err)
	}
	completed, err := ops.CompleteDefinitions(file)
	if err != nil {
		return err
	}
	if _, err := with.out.Write(completed.Definitions); err != nil {
		return err
	}
	fmt.Fprintf(with.err, "Added %s.\n", countOf(len(completed.Added), "internal exchange"))
	if len(completed.Dropped) > 0 {
		fmt.Fprintln(with.err, "Dropped the bindings of these transient objects, which the export lacks:")
		printLines(with.err, completed.Dropped)
	}
	if len(completed.Missing) == 0 {
		return nil
	}
	fmt.Fprintln(with.err, "These have bindings but are still missing. Add them or remove their bindings, or the import fails:")
	for _, missing := range completed.Missing {
		fmt.Fprintln(with.err, " ", missing)
	}
	return errors.Join(errFindings, errReported)
}
