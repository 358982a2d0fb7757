package main

import (
	"math"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder"
	"github.com/rabbitladder/ladder/internal/test/brokertest"
	"github.com/rabbitladder/ladder/internal/text/commandline"
)

func TestDeclareAddsHoldingQueuesOnRequest(t *testing.T) {
	t.Parallel()
	flags, address := at(t)
	do := func(line string) string {
		t.Helper()
		r := command(t, slices.Concat(flags, strings.Fields(line))...)
		require.Equal(t, 0, r.code, r.out+r.err)
		return r.out + r.err
	}
	lookUp := func(name string) error {
		_, err := channel(t, address).QueueDeclarePassive("ladder.5x100ms."+name, true, false, false, false, nil)
		return err
	}
	brokertest.UseLevels(t, address)
	assert.Contains(t, do("declare --max-holding-delay 1m"), "older than RabbitMQ 4.4")

	brokertest.UseHolding(t, address)
	assert.NotContains(t, do("declare"), "holding")
	do("verify")
	assert.Regexp(t, `holding +skipped +.*--max-holding-delay`, do("canary --max-delay 100ms --tolerance "+limit.String()))
	require.ErrorContains(t, lookUp("hold-0"), "NOT_FOUND")
	require.ErrorContains(t, lookUp("hold-echo"), "NOT_FOUND")

	assert.NotContains(t, do("declare --max-holding-delay 1m"), "WARN")
	do("declare")
	require.NoError(t, lookUp("hold-0"))
	require.NoError(t, lookUp("hold-echo"))
	do("verify")
}

func TestDefinitionsIncludeHoldingQueuesOnRequest(t *testing.T) {
	t.Parallel()
	assert.NotContains(t, command(t, "definitions").out, "hold-")
	assert.NotContains(t, command(t, "definitions", "--max-holding-delay", "0").out, "hold-")
	with := command(t, "definitions", "--holding").out
	assert.Contains(t, with, "ladder.25x1s.hold-7")

	// Suggested commands repeat a program's setting, up to the ladder's longest delay.
	l, err := ladder.New(ladder.Config{MaxHoldingDelay: math.MaxInt64})
	require.NoError(t, err)
	assert.Equal(t, "--max-holding-delay 9320h40m31s ", commandline.Flags(l))
	assert.Equal(t, with, command(t, strings.Fields(commandline.Flags(l)+"definitions")...).out)

	l, err = ladder.New(ladder.Config{MaxHoldingDelay: -1})
	require.NoError(t, err)
	assert.Equal(t, "--max-holding-delay off ", commandline.Flags(l))
	assert.Equal(t, command(t, "definitions").out, command(t, strings.Fields(commandline.Flags(l)+"definitions")...).out)
}

func TestExplainMentionsAHoldingQueueUpToTheLimit(t *testing.T) {
	t.Parallel()
	for arguments, held := range map[string]bool{
		"15m":                        true,
		"901s":                       false,
		"15m --max-holding-delay 0":  true,
		"1s --max-holding-delay off": false,
		"1s --max-holding-delay -1s": false,
		"1s --max-holding-delay=-1s": false,
		"60s --max-holding-delay 1m": true,
		"61s --max-holding-delay 1m": false,
		"0s --max-holding-delay 1m":  false,
		"60s --max-holding-delay 1m --queue-type classic": false,
	} {
		r := command(t, strings.Fields("explain "+arguments)...)
		require.Equal(t, 0, r.code, r.err)
		assert.Equal(t, held, strings.Contains(r.out, "holding queue"), arguments)
	}
}

func TestMaxHoldingDelayInTheConfiguration(t *testing.T) {
	t.Parallel()
	assert.Contains(t, withConfig(t, `{"max-holding-delay": "7d"}`).out, "holding queue")
	assert.Contains(t, withConfig(t, `{"max-holding-delay": 60}`).err, `line 1: "max-holding-delay" must be a duration`)
	for _, value := range []string{`"-1s"`, `"off"`, `"0"`, `0`} {
		r := withConfig(t, `{"max-holding-delay": `+value+`}`)
		assert.Equal(t, exitOK, r.code, r.err)
	}
}

func TestMaxHoldingDelayInTheEnvironment(t *testing.T) {
	for value, held := range map[string]bool{"off": false, "-1s": false, "0": true} {
		t.Setenv("LADDER_MAX_HOLDING_DELAY", value)
		r := command(t, "explain", "1s")
		require.Equal(t, exitOK, r.code, r.err)
		assert.Equal(t, held, strings.Contains(r.out, "holding queue"), value)
	}
}
