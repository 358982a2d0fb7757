// Package dumptest shows what a printer such as go-spew reaches from a value. Such a printer follows
// pointers, and reads unexported fields.
package dumptest

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"
)

// Exposed returns the paths from a value to the secrets, and to state that goroutines share. Such
// state shows in a channel, a lock or an atomic variable. A printer can end the process if it reads
// a map there.
func Exposed[T any](value T, secrets ...string) []string {
	w := walker{secrets: secrets, seen: map[pointer]bool{}}
	w.walk(fmt.Sprintf("(%T)", value), reflect.ValueOf(value))
	return w.exposed
}

type walker struct {
	secrets []string
	seen    map[pointer]bool
	exposed []string
}

// A pointer includes its type, because a struct and its first field have the same address.
type pointer struct {
	to      reflect.Type
	address uintptr
}

func (w *walker) walk(path string, v reflect.Value) {
	switch v.Kind() {
	case reflect.Pointer:
		if p := (pointer{v.Type(), v.Pointer()}); !w.seen[p] {
			w.seen[p] = true
			w.walk(path, v.Elem())
		}
	case reflect.Interface:
		w.walk(path, v.Elem())
	case reflect.Struct:
		w.walkStruct(path, v)
	case reflect.Map:
		for key, element := range v.Seq2() {
			w.walk(path+"[key]", key)
			w.walk(fmt.Sprintf("%s[%v]", path, key), element)
		}
	case reflect.Slice, reflect.Array:
		w.walkList(path, v)
	case reflect.String:
		w.checkText(path, v.String())
	case reflect.Chan:
		w.exposed = append(w.exposed, path+" is a channel")
	default:
	}
}

func (w *walker) walkStruct(path string, v reflect.Value) {
	if v.Type() == reflect.TypeFor[time.Time]() {
		return // another goroutine may be loading time.Local
	}
	for field := range v.Type().Fields() {
		if slices.Contains([]string{"sync", "sync/atomic"}, field.Type.PkgPath()) {
			w.exposed = append(w.exposed, path+" is shared state")
			return // reading its fields would be a data race
		}
	}
	for field, value := range v.Fields() {
		w.walk(path+"."+field.Name, value)
	}
}

func (w *walker) walkList(path string, v reflect.Value) {
	if v.Kind() == reflect.Slice && v.Type().Elem().Kind() == reflect.Uint8 {
		w.checkText(path, string(v.Bytes()))
		return
	}
	for i := range v.Len() {
		w.walk(fmt.Sprintf("%s[%d]", path, i), v.Index(i))
	}
}

func (w *walker) checkText(path, text string) {
	for _, secret := range w.secrets {
		if strings.Contains(text, secret) {
			w.exposed = append(w.exposed, fmt.Sprintf("%s has %q", path, secret))
		}
	}
}
