package compat

import (
	"go/ast"
	"os"
	"path"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/exp/apidiff"
	"golang.org/x/tools/go/packages"
)

// brokenNames returns the exported names that are gone, or have another type or constant value.
func brokenNames(t *testing.T, released, next tree) (broken []string) {
	t.Helper()
	for importPath, was := range released.packages(t) {
		if was.Name == "main" {
			continue
		}
		is := next.packages(t)[importPath]
		if is == nil {
			broken = append(broken, "package "+importPath)
			continue
		}
		for _, change := range apidiff.Changes(was.Types, is.Types).Changes {
			if !change.Compatible {
				message := strings.ReplaceAll(change.Message, path.Dir(module)+"/", "")
				broken = append(broken, "name "+was.Name+": "+message)
			}
		}
	}
	return broken
}

var notForImport = regexp.MustCompile(`(^|/)(internal|examples?|bench|testdata)/|_test\.go$`)

// packages returns the public packages and the command, by import path.
func (tr tree) packages(t *testing.T) map[string]*packages.Package {
	t.Helper()
	return once(t, "loading "+tr.name, func() map[string]*packages.Package {
		dirs := set{}
		for _, file := range tr.goFiles(t) {
			if !notForImport.MatchString(file) {
				dirs.addf("./%s", path.Dir(file))
			}
		}
		compiling.Lock()
		defer compiling.Unlock()
		loaded, err := packages.Load(&packages.Config{
			Context:    t.Context(),
			Mode:       packages.LoadSyntax,
			Dir:        tr.dir,
			Env:        append(os.Environ(), tr.goEnv()...),
			BuildFlags: tr.goFlags(t),
		}, dirs.sorted()...)
		require.NoError(t, err)
		byPath := map[string]*packages.Package{}
		for _, p := range loaded {
			require.Empty(t, p.Errors, "%s of %s", p.PkgPath, tr.name)
			byPath[p.PkgPath] = p
		}
		require.Contains(t, byPath, module)
		return byPath
	})
}

// nodes returns the nodes of one type in the source of a package.
func nodes[T ast.Node](p *packages.Package) (all []T) {
	for _, file := range p.Syntax {
		for node := range ast.Preorder(file) {
			if wanted, ok := node.(T); ok {
				all = append(all, wanted)
			}
		}
	}
	return all
}
