package main

import (
	"fmt"
	"os"
	"slices"

	"github.com/alecthomas/kong"
)

// This file is compiled into each version of the command. `ladder compat-grammar` then prints a
// line for each thing that users can type. The text of --help would lack aliases and hidden flags.
func init() {
	if slices.Equal(os.Args[1:], []string{"compat-grammar"}) {
		compatCommand("ladder", kong.Must(&commandLine{}).Model.Node)
		os.Exit(0)
	}
}

func compatCommand(command string, node *kong.Node) {
	fmt.Println("command", command)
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
	prefix := "flag " + command + " " + name
	fmt.Println(prefix)
	if value.Tag.Short != 0 {
		fmt.Printf("%s as -%c\n", prefix, value.Tag.Short)
	}
	if value.Tag.Negatable != "" {
		fmt.Println(prefix, "negated")
	}
	for _, variable := range value.Tag.Envs {
		fmt.Printf("%s from $%s\n", prefix, variable)
	}
	for _, choice := range value.EnumSlice() {
		if choice != "" {
			fmt.Printf("%s=%s\n", prefix, choice)
		}
	}
}
