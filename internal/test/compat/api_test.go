package compat

import (
	"errors"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/exp/apidiff"
	"golang.org/x/tools/go/packages"
)

const module = "github.com/rabbitladder/ladder"

var notForImport = regexp.MustCompile(`(^|/)(internal|examples?|bench|testdata)/|_test\.go$`)

// packages returns the public packages and the command, by import path. It includes the frozen
// package overview, which has code that was in ladderui.
func (tr tree) packages(t *testing.T) map[string]*packages.Package {
	t.Helper()
	return once(t, "loading "+tr.name, func() map[string]*packages.Package {
		dirs := facts{}
		for _, file := range tr.files(t, func(file string) bool {
			return path.Ext(file) == ".go" && !notForImport.MatchString(strings.TrimPrefix(file, "internal/overview/"))
		}) {
			dirs.addf("./%s", path.Dir(file))
		}
		compiling.Lock()
		defer compiling.Unlock()
		loaded, err := packages.Load(&packages.Config{
			Context: t.Context(), Mode: packages.LoadSyntax, Dir: tr.dir, Env: append(os.Environ(), tr.goEnv()...),
			BuildFlags: tr.withGrammar(t).goFlags(t), ParseFile: tr.parse, // Overlay would parse all dependencies too
		}, dirs.sorted()...)
		require.NoError(t, err)
		byPath := map[string]*packages.Package{}
		for _, p := range loaded {
			// Load cannot open the grammar's file, which is there only so that the command is compiled once.
			p.Errors = slices.DeleteFunc(p.Errors, func(e packages.Error) bool { return strings.HasSuffix(e.Pos, "compat_grammar.go:1") })
			require.Empty(t, p.Errors, "%s of %s", p.PkgPath, tr.name)
			byPath[p.PkgPath] = p
		}
		require.Contains(t, byPath, module)
		return byPath
	})
}

func (tr tree) parse(files *token.FileSet, name string, _ []byte) (*ast.File, error) {
	text, err := tr.read(name)
	if err != nil {
		return nil, err
	}
	return parser.ParseFile(files, name, text, parser.SkipObjectResolution)
}

// calls returns the calls and conversions in a package.
func calls(p *packages.Package) (all []*ast.CallExpr) {
	for _, file := range p.Syntax {
		for node := range ast.Preorder(file) {
			if call, ok := node.(*ast.CallExpr); ok {
				all = append(all, call)
			}
		}
	}
	return all
}

// checkAPI compares exported names, their types, and the values of constants.
func checkAPI(t *testing.T, released, next tree) (err error) {
	t.Helper()
	for name, was := range released.packages(t) {
		switch is := next.packages(t)[name]; {
		case is == nil:
			err = errors.Join(err, fmt.Errorf("%s: removed", name))
		case was.Name != "main":
			for _, change := range apidiff.Changes(was.Types, is.Types).Changes {
				if !change.Compatible {
					err = errors.Join(err, fmt.Errorf("%s: %s", name, change.Message))
				}
			}
		}
	}
	return err
}

// defaults returns the defaults of exported fields that are written as cmp.Or(c.Field, constant).
func defaults(t *testing.T, tr tree) facts {
	t.Helper()
	found := facts{}
	for _, p := range tr.packages(t) {
		for _, call := range calls(p) {
			if p.Name == "main" || types.ExprString(call.Fun) != "cmp.Or" || len(call.Args) != 2 {
				continue
			}
			field, ok := call.Args[0].(*ast.SelectorExpr)
			value := p.TypesInfo.Types[call.Args[1]].Value
			if !ok || value == nil || !field.Sel.IsExported() {
				continue
			}
			owner := strings.TrimPrefix(types.TypeString(p.TypesInfo.TypeOf(field.X), (*types.Package).Name), "*")
			if _, name, _ := strings.Cut(owner, "."); token.IsExported(name) {
				found.addf("in %s, %s.%s defaults to %s by cmp.Or", strings.Replace(p.Name, "overview", "ladderui", 1), owner, field.Sel, value)
			}
		}
	}
	return found
}

var (
	exampleProgram  = regexp.MustCompile(`(^|/)examples?/.*\.go$`)
	exampleFunction = regexp.MustCompile(`(^|/)example(_\w+)?_test\.go$`)
)

// checkExamples compiles the released example programs and functions. It skips the tests of those
// programs, which import internal packages.
func checkExamples(t *testing.T, released, next tree) error {
	t.Helper()
	dirs := facts{}
	for _, file := range released.files(t, func(file string) bool {
		return exampleFunction.MatchString(file) || exampleProgram.MatchString(file) && !strings.HasSuffix(file, "_test.go")
	}) {
		place := path.Join("compat", strings.Replace(file, "_test.go", ".go", 1))
		next = next.with(place, released.path(file))
		dirs.addf("./%s", path.Dir(place))
	}
	require.NotEmpty(t, dirs)
	_, err := next.runGo(t, "list", append([]string{"-export"}, dirs.sorted()...)...) // compiles without linking
	return err
}
