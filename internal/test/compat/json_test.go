package compat

import (
	"cmp"
	"go/ast"
	"go/constant"
	"go/types"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// brokenJSON returns the JSON fields that are gone or have another kind. An output of the command
// has no name that survives a move of its code, so it is compared with the most similar output.
func brokenJSON(t *testing.T, released, next tree) []string {
	t.Helper()
	broken := jsonOfTypes(t, released).without(jsonOfTypes(t, next))
	candidates := outputs(t, next)
	for _, was := range outputs(t, released) {
		missing := was.fields.sorted()
		for _, is := range candidates {
			lacking := was.fields.without(is.fields)
			winsTie := len(lacking) == len(missing) && is.file == was.file
			if len(lacking) < len(missing) || winsTie {
				missing = lacking
			}
		}
		for _, field := range missing {
			broken = append(broken, "JSON cmd/ladder/"+was.file+": "+field)
		}
	}
	return broken
}

// jsonOfTypes returns the fields of the exported types that have json tags.
func jsonOfTypes(t *testing.T, tr tree) set {
	t.Helper()
	found := set{}
	for _, p := range tr.packages(t) {
		for _, name := range p.Types.Scope().Names() {
			object, ok := p.Types.Scope().Lookup(name).(*types.TypeName)
			if ok && object.Exported() && strings.Contains(object.Type().Underlying().String(), "json:") {
				found.addType("JSON "+p.Name+"."+name+": ", object.Type(), nil)
			}
		}
	}
	require.NotEmpty(t, found, tr.name)
	return found
}

// An output is a value that the command prints as JSON.
type output struct {
	file   string
	fields set
}

// outputs returns the values that the command passes to writeJSON or writeJSONList, or puts into
// the field json of a timersOutcome. It reads the source, because real output omits empty values.
func outputs(t *testing.T, tr tree) (all []output) {
	t.Helper()
	p := tr.packages(t)[module+"/cmd/ladder"]
	require.NotNil(t, p)
	newOutput := func(at ast.Node) set {
		fields := set{}
		all = append(all, output{filepath.Base(p.Fset.Position(at.Pos()).Filename), fields})
		return fields
	}
	for _, call := range nodes[*ast.CallExpr](p) {
		switch types.ExprString(call.Fun) {
		case "writeJSON":
			newOutput(call).addValue("", p.TypesInfo, call.Args[len(call.Args)-1])
		case "writeJSONList":
			show, _ := p.TypesInfo.TypeOf(call.Args[len(call.Args)-1]).(*types.Signature)
			newOutput(call).addType("[]", show.Results().At(0).Type(), nil)
		}
	}
	for _, pair := range nodes[*ast.KeyValueExpr](p) {
		if types.ExprString(pair.Key) == "json" {
			newOutput(pair).addValue("", p.TypesInfo, pair.Value)
		}
	}
	require.NotEmpty(t, all, tr.name)
	return all
}

// addValue adds the constant keys of a map literal, or else the keys of the value's type.
func (s set) addValue(path string, info *types.Info, value ast.Expr) {
	literal, isLiteral := value.(*ast.CompositeLit)
	if _, isMap := info.TypeOf(value).Underlying().(*types.Map); !isLiteral || !isMap {
		s.addType(path, info.TypeOf(value), nil)
		return
	}
	for _, element := range literal.Elts {
		pair := element.(*ast.KeyValueExpr)
		if key := info.Types[pair.Key].Value; key != nil {
			s.addValue(path+"."+constant.StringVal(key), info, pair.Value)
		}
	}
}

// addType adds the path and the kind of each value in a type. outer has the types around it.
func (s set) addType(path string, of types.Type, outer []types.Type) {
	if slices.Contains(outer, of) {
		s.addf("%s (recursive)", path)
		return
	}
	if types.NewMethodSet(of).Lookup(nil, "MarshalText") != nil { // such as time.Time
		s.addf("%s (string)", path)
		return
	}
	outer = append(outer, of)
	switch u := of.Underlying().(type) {
	case *types.Pointer:
		s.addType(path, u.Elem(), outer)
	case *types.Slice:
		s.addType(path+"[]", u.Elem(), outer)
	case *types.Map:
		s.addType(path+".*", u.Elem(), outer)
	case *types.Struct:
		s.addFields(path, u, outer)
	case *types.Basic:
		s.addf("%s (%s)", path, strings.TrimRight(u.Name(), "0123456789")) // JSON has no sizes
	default:
		s.addf("%s (any)", path)
	}
}

func (s set) addFields(path string, of *types.Struct, outer []types.Type) {
	for i := range of.NumFields() {
		field := of.Field(i)
		switch key, _, _ := strings.Cut(reflect.StructTag(of.Tag(i)).Get("json"), ","); {
		case key == "" && field.Embedded():
			s.addType(path, field.Type(), outer)
		case key != "-" && field.Exported():
			s.addType(path+"."+cmp.Or(key, field.Name()), field.Type(), outer)
		}
	}
}
