package main

import (
	"net/url"
	"strings"
	"testing"

	"github.com/alecthomas/kong"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestOnlyTheFlagsOfTheCommandLineAreRepeated(t *testing.T) { // no t.Parallel: it sets the environment
	t.Setenv("LADDER_MANAGEMENT_URL", "http://me:hidden@broker:15672")
	for line, want := range map[string]serverFlags{
		"--levels 3 --timeout 1m": {},
		"--schema shop --url amqp://me:hidden@a/eu --url amqp://b/eu --database postgres://db/shop": {
			broker:   repeatedFlags{"--url 'amqp://me@a/eu,amqp://b/eu' ", true},
			database: repeatedFlags{"--database postgres://db/shop --schema shop ", false},
		},
		"--management-url= --failed-queues dead,it's": {broker: repeatedFlags{`--failed-queues 'dead,it'\''s' --management-url= `, false}},
		"--config ladder.json":                        {repeatedFlags{"--config ladder.json ", false}, repeatedFlags{"--config ladder.json ", false}},
		"--url amqp://me:hid@d/en@broker":             {broker: repeatedFlags{"--url <url> ", true}},
	} {
		parser, err := kong.New(new(generalFlags), kong.Bind(configCache{texts: map[string][]byte{}}))
		require.NoError(t, err)
		parsed, err := parser.Parse(strings.Fields(line))
		require.NoError(t, err, line)
		assert.Equal(t, want, repeatServerFlags(parsed), line)
	}
}

func TestWithoutPassword(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		"amqps://me:hid%40den@broker:5671/%2F?heartbeat=5":        "amqps://me@broker:5671/%2F?heartbeat=5",
		"postgres://me:hidden@a:5432,b:5432/shop":                 "postgres://me@a:5432,b:5432/shop",
		"amqp://:hidden@broker":                                   "amqp://@broker",
		"https://me:hidden@broker/rabbit?access_token=hidden":     "https://me@broker/rabbit",
		"postgres://db/shop?options=-c%20a%3Db&password=hidden":   "postgres://db/shop?options=-c%20a%3Db",
		"postgres://db/shop?pass%77ord=hidden&sslpassword=hidden": "postgres://db/shop",
		`host=db password = 'hid den\' x=y' dbname=shop`:          "host=db dbname=shop",
		`PASSWORD=hid\ den host=db`:                               "host=db",
	} {
		got, ok := withoutPassword(text)
		assert.True(t, ok, text)
		assert.Equal(t, want, got)
	}
	for _, text := range []string{
		"amqp://me:1/hidden@broker",
		"postgres://me:1#hidden@db",
		"postgres://db?password=hid#den",
		"postgres://db?password=hid;den",
		" amqp://me:hidden@broker?a=b",
		"host=db password=hid den",
		"me:hidden@broker",
		"host=db\vpassword=hidden",
		"dbname= password=hidden",
	} {
		_, ok := withoutPassword(text)
		assert.False(t, ok, text)
	}
}

func FuzzWithoutPassword(f *testing.F) {
	f.Add("a@b/c", " x='y")
	f.Add(`\'`, "#?&=")
	f.Fuzz(func(t *testing.T, before, after string) {
		const marker = "QZXJ"
		password := before + marker + after
		quoted := "'" + strings.NewReplacer(`\`, `\\`, `'`, `\'`).Replace(password) + "'"
		for _, text := range []string{
			"amqp://" + url.UserPassword("me", password).String() + "@broker/shop",
			"postgres://db/shop?password=" + url.QueryEscape(password),
			"host=db password=" + quoted + " dbname=shop",
		} {
			got, _ := withoutPassword(text)
			assert.NotContains(t, got, marker, text)
		}
	})
}
