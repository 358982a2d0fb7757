package main

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/brokertest"
)

func TestDiskConditions(t *testing.T) {
	t.Parallel()
	rows, err := diskConditions("\"ext4 250 1500\"\n", 0)
	require.NoError(t, err)
	assert.Equal(t, []string{"ext4", "0", "0.25", "1.50"}, []string{rows[0][1], rows[1][1], rows[2][1], rows[3][1]})
	_, err = diskConditions(`"tmpfs 2 5"`, 0)
	require.ErrorContains(t, err, "in memory")
	_, err = diskConditions("error", 0)
	require.ErrorContains(t, err, "not a file system")
}

func TestDiskConditionsConfirmTheSyncDelay(t *testing.T) {
	t.Parallel()
	rows, err := diskConditions(`"ext4 4250 5500"`, 4*time.Millisecond)
	require.NoError(t, err)
	assert.Contains(t, rows, []string{"delay added to each sync, ms", "4.00"})
	_, err = diskConditions(`"ext4 250 5500"`, 4*time.Millisecond)
	require.ErrorContains(t, err, "had no effect")
}

func TestConditionsOfAGivenBrokerAreUnknown(t *testing.T) {
	t.Parallel()
	rows, err := conditions(t.Context(), new(brokertest.Broker), 0)
	require.NoError(t, err)
	assert.Contains(t, rows[len(rows)-1][1], "its settings and its disk are unknown")
}

func TestRunRefusesTheBrokerOfTests(t *testing.T) {
	t.Setenv("LADDER_BROKER_VERSION", "4.3.6")
	require.ErrorContains(t, run(t.Context(), []string{"-quick", "-only", "encode"}), "without withbroker")
}
