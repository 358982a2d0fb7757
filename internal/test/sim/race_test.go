//go:build race

package sim_test

// defaultSeeds are fewer, because the race detector makes each several times slower.
const defaultSeeds = 80
