package timertest

import (
	"iter"
	"math/rand/v2"
)

// An index is a sorted set of rows. It is a treap (a randomized search tree), so each change takes
// logarithmic time. While a row is in the index, do not change the fields that it is sorted by.
type index struct {
	compare func(a, b *row) int
	root    *node
}

type node struct {
	row         *row
	priority    uint64 // random, and never lower than a child's priority
	left, right *node
}

func (x *index) add(r *row) {
	before, after := x.split(x.root, r)
	x.root = join(join(before, &node{row: r, priority: rand.Uint64()}), after)
}

func (x *index) remove(r *row) {
	for link := &x.root; *link != nil; {
		switch n := *link; {
		case n.row == r:
			*link = join(n.left, n.right)
			return
		case x.compare(r, n.row) < 0:
			link = &n.left
		default:
			link = &n.right
		}
	}
}

// first returns the least row, or nil.
func (x *index) first() (r *row) {
	for n := x.root; n != nil; n = n.left {
		r = n.row
	}
	return r
}

// from iterates over the rows in order, beginning with the first row >= start.
func (x *index) from(start *row) iter.Seq[*row] {
	return func(yield func(*row) bool) { x.walk(x.root, start, yield) }
}

func (x *index) walk(n *node, start *row, yield func(*row) bool) (more bool) {
	switch {
	case n == nil:
		return true
	case x.compare(n.row, start) < 0:
		return x.walk(n.right, start, yield)
	}
	return x.walk(n.left, start, yield) && yield(n.row) && x.walk(n.right, start, yield)
}

// split divides a tree into the rows that are less than r, and the others.
func (x *index) split(n *node, r *row) (before, after *node) {
	switch {
	case n == nil:
		return nil, nil
	case x.compare(n.row, r) < 0:
		n.right, after = x.split(n.right, r)
		return n, after
	}
	before, n.left = x.split(n.left, r)
	return before, n
}

// join merges two trees. All rows of the first must sort before all rows of the second.
func join(before, after *node) *node {
	switch {
	case before == nil:
		return after
	case after == nil:
		return before
	case before.priority > after.priority:
		before.right = join(before.right, after)
		return before
	}
	after.left = join(before, after.left)
	return after
}
