//go:build !race

package sim_test

// defaultSeeds take about eight seconds of CPU time.
const defaultSeeds = 300
