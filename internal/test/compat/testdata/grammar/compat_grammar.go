package main

import (
	"fmt"
	"os"
	"slices"

	"github.com/alecthomas/kong"
)

// This file is compiled into each version of the command. `ladder compat-grammar` then prints one
// fact per line. The text of --help would lack aliases, hidden flags and some defaults.
func init() {
	if slices.Equal(os.Args[1:], []string{"compat-grammar"}) {
		compatCommand("ladder", kong.Must(&commandLine{}).Model.Node)
		os.Exit(0)
	}
}

func compatCommand(command string, node *kong.Node) {
	fmt.Println(command)
	for _, flag := range node.Flags {
		for _, name := range append([]string{flag.Name}, flag.Aliases...) {
			compatValue(command, "--"+name, flag.Value)
		}
	}
	for i, argument := range node.Positional {
		compatValue(command, fmt.Sprint("argument ", i+1), argument)
	}
	for _, child := range node.Children {
		for _, name := range append([]string{child.Name}, child.Aliases...) {
			compatCommand(command+" "+name, child)
		}
	}
}

func compatValue(command, name string, value *kong.Value) {
	state := func(holds bool, fact string) {
		if holds {
			fmt.Printf("%s: %s %s\n", command, name, fact)
		}
	}
	state(value.IsBool(), "is a switch")
	state(!value.IsBool(), "takes a value")
	state(value.IsCumulative(), "can be repeated")
	state(value.Required, "is required")
	state(!value.Required, fmt.Sprintf("defaults to %q", value.Default))
	state(value.Tag.Short != 0, "is also -"+string(value.Tag.Short))
	state(value.Tag.Negatable != "", "can be negated")
	for _, choice := range value.EnumSlice() {
		state(choice != "", "accepts "+choice)
	}
	for _, variable := range value.Tag.Envs {
		state(true, "reads $"+variable)
	}
}
