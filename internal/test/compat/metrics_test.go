package compat

import (
	"go/constant"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

var instrumentOrKey = regexp.MustCompile(`otel/(metric\.(?:Int|Float)64\w+|attribute\.Key\b)`)

// metrics returns the names and kinds of ladderotel's instruments and attributes. It reads the
// source, because a running program shows many of them only after a failure.
func metrics(t *testing.T, tr tree) facts {
	t.Helper()
	found := facts{}
	p := tr.packages(t)[module+"/ladderotel"]
	require.NotNil(t, p)
	for _, call := range calls(p) {
		kind := instrumentOrKey.FindStringSubmatch(p.TypesInfo.TypeOf(call).String())
		if kind == nil || len(call.Args) == 0 {
			continue
		}
		if name := p.TypesInfo.Types[call.Args[0]].Value; name != nil && name.Kind() == constant.String {
			found.addf("%s %s", kind[1], name.ExactString())
		}
	}
	return found
}

var prometheusName = regexp.MustCompile(`\b(ladder|messaging)_\w+|"(alert|record|uid)": "[^"]+"`)

// queries returns the names of our metrics, labels, alerts and dashboard that the command prints.
func queries(t *testing.T, tr tree) facts {
	t.Helper()
	found := facts{}
	for _, command := range []string{"alerts", "dashboard"} {
		out, err := execute(t.Context(), t.TempDir(), nil, tr.command(t), command, "-o", "json")
		require.NoError(t, err)
		for _, name := range prometheusName.FindAllString(strings.ReplaceAll(out, `\n`, " "), -1) {
			found.addf("ladder %s prints %s", command, name)
		}
	}
	return found
}
