package compat

import (
	"cmp"
	"go/ast"
	"go/constant"
	"go/types"
	"reflect"
	"slices"
	"strings"
	"testing"
)

// jsonKeys returns the keys of exported types with json tags, and of the values that the command
// passes to writeJSON or writeJSONList, or puts into a timersOutcome. It reads the source, because
// real output omits empty values.
func jsonKeys(t *testing.T, tr tree) facts {
	t.Helper()
	found := facts{}
	for _, p := range tr.packages(t) {
		for _, name := range p.Types.Scope().Names() {
			object, ok := p.Types.Scope().Lookup(name).(*types.TypeName)
			if ok && object.Exported() && strings.Contains(object.Type().Underlying().String(), "json:") {
				found.addType("JSON of "+p.Name+"."+name+": ", object.Type(), nil)
			}
		}
		for _, call := range calls(p) {
			switch types.ExprString(call.Fun) {
			case "writeJSON":
				found.addValue("JSON of a command: ", p.TypesInfo, call.Args[len(call.Args)-1])
			case "writeJSONList":
				show, _ := p.TypesInfo.TypeOf(call.Args[len(call.Args)-1]).(*types.Signature)
				found.addType("JSON of a command: ", types.NewSlice(show.Results().At(0).Type()), nil)
			}
		}
		for _, file := range p.Syntax {
			for node := range ast.Preorder(file) {
				if value := jsonOfOutcome(node); value != nil {
					found.addValue("JSON of a command: ", p.TypesInfo, value)
				}
			}
		}
	}
	return found
}

// jsonOfOutcome returns the field json if node is a literal of timersOutcome, and otherwise nil.
func jsonOfOutcome(node ast.Node) ast.Expr {
	literal, ok := node.(*ast.CompositeLit)
	if !ok || literal.Type == nil || types.ExprString(literal.Type) != "timersOutcome" {
		return nil
	}
	for i, element := range literal.Elts {
		pair, keyed := element.(*ast.KeyValueExpr)
		switch {
		case keyed && types.ExprString(pair.Key) == "json":
			return pair.Value
		case !keyed && i == 1:
			return element
		}
	}
	return nil
}

// addValue adds the constant keys of a map literal, or else the keys of the value's type.
func (f facts) addValue(path string, info *types.Info, value ast.Expr) {
	literal, isLiteral := value.(*ast.CompositeLit)
	if _, isMap := info.TypeOf(value).Underlying().(*types.Map); !isLiteral || !isMap {
		f.addType(path, info.TypeOf(value), nil)
		return
	}
	for _, element := range literal.Elts {
		pair := element.(*ast.KeyValueExpr)
		if key := info.Types[pair.Key].Value; key != nil {
			f.addValue(path+"."+constant.StringVal(key), info, pair.Value)
		}
	}
}

// addType adds the path and the kind of each value in a type. outer has the types around it.
func (f facts) addType(path string, of types.Type, outer []types.Type) {
	f.addf("%s", path)
	if slices.Contains(outer, of) {
		return
	}
	outer = append(outer, of)
	switch u := of.Underlying().(type) {
	case *types.Pointer:
		f.addType(path, u.Elem(), outer)
	case *types.Slice:
		f.addType(path+"[]", u.Elem(), outer)
	case *types.Map:
		f.addType(path+".*", u.Elem(), outer)
	case *types.Struct:
		f.addFields(path, u, outer)
	case *types.Basic:
		f.addf("%s is %s", path, strings.TrimRight(u.Name(), "0123456789")) // JSON has no sizes
	}
}

func (f facts) addFields(path string, of *types.Struct, outer []types.Type) {
	for i := range of.NumFields() {
		field := of.Field(i)
		switch key, _, _ := strings.Cut(reflect.StructTag(of.Tag(i)).Get("json"), ","); {
		case key == "" && field.Embedded():
			f.addType(path, field.Type(), outer)
		case key != "-" && field.Exported():
			f.addType(path+"."+cmp.Or(key, field.Name()), field.Type(), outer)
		}
	}
}
