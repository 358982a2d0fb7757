package dumptest

import (
	"errors"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestExposed(t *testing.T) {
	t.Parallel()
	type node struct {
		self    *node
		errs    []error
		bodies  map[string][]byte
		guarded *struct{ sync.Mutex }
		done    chan bool
		hidden  func() string
	}
	n := &node{
		errs:    []error{nil, errors.New("a secret")},
		bodies:  map[string][]byte{"first": []byte("secret")},
		guarded: new(struct{ sync.Mutex }),
		done:    make(chan bool),
		hidden:  func() string { return "secret" },
	}
	n.self = n
	assert.Equal(t, []string{
		`(*dumptest.node).errs[1].s has "secret"`,
		`(*dumptest.node).bodies[first] has "secret"`,
		`(*dumptest.node).guarded is shared state`,
		`(*dumptest.node).done is a channel`,
	}, Exposed(n, "secret"))
}
