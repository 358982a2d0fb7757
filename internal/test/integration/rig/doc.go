// Package rig has the helpers that at least two of the test packages publishing, consuming and
// operating use. A helper that only one of them needs stays in that package.
package rig
