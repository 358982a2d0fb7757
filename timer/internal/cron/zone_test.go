package cron

import (
	"archive/zip"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A new Go release may bring a name that needs another entry in irregularWords.
func TestZoneAcceptsEachNameInOneSpelling(t *testing.T) {
	root, err := exec.Command("go", "env", "GOROOT").Output()
	require.NoError(t, err)
	database, err := zip.OpenReader(filepath.Join(strings.TrimSpace(string(root)), "lib", "time", "zoneinfo.zip"))
	if err != nil {
		t.Skip("this Go installation has no list of zones:", err)
	}
	t.Cleanup(func() { require.NoError(t, database.Close()) })

	require.Greater(t, len(database.File), 500)
	for _, file := range database.File {
		name := file.Name
		if name == "Factory" {
			continue
		}
		zone, err := Zone(name)
		require.NoError(t, err)
		require.Equal(t, name, zone.String())
		for _, other := range []string{strings.ToLower(name), strings.ToUpper(name)} {
			require.Equal(t, other == name, isPortable(other), other)
		}
	}
}

// The test asks portable too, since this machine may lack the files that others have.
func TestZoneRefusesNamesThatDependOnTheMachine(t *testing.T) {
	for _, name := range []string{
		"Local", "local", "localtime", "Localtime", "posixrules", "Posixrules", "Factory",
		"posix/Europe/Berlin", "Posix/Europe/Berlin", "right/UTC", "Right/UTC", "SystemV/EST5",
		"europe/berlin", "Europe/BERLIN", "America/New_york", "Antarctica/Mcmurdo", "utc", "Utc",
		"/etc/localtime", "../UTC", "./UTC", "Europe//Berlin", "Europe/./Berlin", "Europe/Berlin/",
		`Europe\Berlin`, " UTC", "UTC\n", "UTC\x00", "+02:00", strings.Repeat("A", 5000),
	} {
		require.False(t, isPortable(name), name)
		_, err := Zone(name)
		require.ErrorIs(t, err, errZone, name)
	}
}

func TestZoneRefusesUnknownNames(t *testing.T) {
	for _, name := range []string{"berlin", "Berlin", "Europe", "Europe/Bonn", "UTC+2", "+0200", "PST"} {
		_, err := Parse("@daily", name)
		require.EqualError(t, err, `Zone "`+name+
			`": must be an IANA time zone name, such as Europe/Berlin; letter case matters`)
		_, cached := zoneCache.Load(name)
		require.False(t, cached, name)
	}
}

func TestZoneDefaultsToUTC(t *testing.T) {
	zone, err := Zone("")
	require.NoError(t, err)
	require.Same(t, time.UTC, zone)
}

func TestZoneCaches(t *testing.T) {
	const name = "Asia/Tokyo"
	zoneCache.Delete(name)
	var callers sync.WaitGroup
	for range 8 {
		callers.Go(func() {
			_, err := Zone(name)
			assert.NoError(t, err)
		})
	}
	callers.Wait()

	first, _ := Zone(name)
	second, _ := Zone(name)
	require.Same(t, first, second)
}
