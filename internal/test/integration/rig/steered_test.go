package rig_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

// A Connection that is not steered ignores LADDER_HOLDING, so `make test-holding` would test the
// levels with it, and pass.
func TestConnectionsAreSteered(t *testing.T) {
	t.Parallel()
	paths, err := filepath.Glob("../*/*.go")
	require.NoError(t, err)
	files, steered := token.NewFileSet(), map[ast.Node]bool{}
	for _, path := range paths {
		file, err := parser.ParseFile(files, path, nil, parser.SkipObjectResolution)
		require.NoError(t, err)
		for node := range ast.Preorder(file) { // a call comes before its arguments
			switch n := node.(type) {
			case *ast.CallExpr:
				if source(n.Fun) == "brokertest.Steered" && len(n.Args) == 1 {
					if address, ok := n.Args[0].(*ast.UnaryExpr); ok {
						steered[address.X] = true
					}
				}
			case *ast.CompositeLit:
				if isConnectionWithURLs(n) && !steered[n] {
					t.Errorf("%s: pass this ladder.Connection to brokertest.Steered", files.Position(n.Pos()))
				}
			}
		}
	}
	require.NotEmpty(t, steered, "the tests' files were not found")
}

func isConnectionWithURLs(literal *ast.CompositeLit) bool {
	if literal.Type == nil || source(literal.Type) != "ladder.Connection" {
		return false
	}
	return slices.ContainsFunc(literal.Elts, func(element ast.Expr) bool {
		field, ok := element.(*ast.KeyValueExpr)
		return ok && source(field.Key) == "URLs"
	})
}

// source returns the text of a name such as URLs or ladder.Connection, and "" for other expressions.
func source(e ast.Expr) string {
	switch e := e.(type) {
	case *ast.Ident:
		return e.Name
	case *ast.SelectorExpr:
		return source(e.X) + "." + e.Sel.Name
	}
	return ""
}
