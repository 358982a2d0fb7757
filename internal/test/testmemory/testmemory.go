// Package testmemory measures the memory of a test's process. Such a test must not be parallel.
package testmemory

import "runtime"

// Live collects the garbage, and returns the bytes that the heap and the goroutines' stacks use.
func Live() int {
	runtime.GC()
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return int(stats.HeapAlloc + stats.StackInuse)
}
