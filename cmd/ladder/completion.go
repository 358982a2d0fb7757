package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/alecthomas/kong"
	"github.com/riywo/loginshell"

	"github.com/rabbitladder/ladder/internal/suggest"
)

type completionCommand struct {
	Shell *string `arg:"" optional:"" enum:"bash,zsh,fish" help:"bash, zsh or fish. Default: your login shell."`
}

func (completionCommand) Help() string {
	return `Examples:
  ladder completion bash >> ~/.bashrc
  ladder completion zsh >> ~/.zshrc
  ladder completion fish > ~/.config/fish/completions/ladder.fish`
}

// completionScripts run the program with COMP_LINE set, which makes kongplete print the candidates.
// If there are none, the shell completes the names of files.
//
// The first operand is the program's quoted path. The second is quoted twice, for a shell that
// evaluates it again.
var completionScripts = map[string]string{
	"bash": "complete -o default -C %[2]s ladder\n",
	"zsh": `(( $+functions[compdef] )) || { autoload -U compinit && compinit }
_ladder() { compadd -- ${(f)"$(COMP_LINE="${words[1,CURRENT]}" %[1]s)"} || _files }
compdef _ladder ladder
`,
	"fish": `function __complete_ladder
    COMP_LINE=(commandline -cp) %[1]s
end
complete -f -c ladder -n "__complete_ladder | string length -q" -a "(__complete_ladder)"
`,
}

// BeforeApply prints the completion script and ends the command.
func (completionCommand) BeforeApply(parsed *kong.Context) error {
	shell := firstArgument[*string](parsed)
	if shell == nil {
		path, err := loginshell.Shell()
		if err != nil {
			return fmt.Errorf("your login shell is unknown, so name bash, zsh or fish: %w", err)
		}
		shell = new(filepath.Base(path))
	}
	script, ok := completionScripts[*shell]
	if !ok {
		return errors.New("the shell must be bash, zsh or fish")
	}
	program, err := os.Executable()
	if err != nil {
		return err
	}
	quoted := suggest.Word(program)
	if _, err = fmt.Fprintf(parsed.Stdout, script, quoted, suggest.Word(quoted)); err == nil {
		parsed.Exit(exitOK)
	}
	return err
}
