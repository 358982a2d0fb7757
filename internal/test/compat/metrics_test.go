package compat

import (
	"go/ast"
	"go/constant"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"
)

var instrumentOrKey = regexp.MustCompile(`otel/(?:metric|attribute)\.((?:Int|Float)64\w+|Key\b)`)

// metrics returns the names and kinds of ladderotel's instruments and attributes. It reads the
// source, because a running program shows many of them only after a failure.
func metrics(t *testing.T, tr tree) set {
	t.Helper()
	found := set{}
	p := tr.packages(t)[module+"/ladderotel"]
	require.NotNil(t, p)
	for _, call := range nodes[*ast.CallExpr](p) {
		kind := instrumentOrKey.FindStringSubmatch(p.TypesInfo.TypeOf(call).String())
		if kind == nil || len(call.Args) == 0 {
			continue
		}
		if name := p.TypesInfo.Types[call.Args[0]].Value; name != nil && name.Kind() == constant.String {
			found.addf("metric %s (%s)", constant.StringVal(name), kind[1])
		}
	}
	require.NotEmpty(t, found, tr.name)
	return found
}
