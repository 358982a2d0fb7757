package cron

import (
	"errors"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"
	_ "time/tzdata" // for machines without a zone database
)

// zoneCache maps names to locations. Each name has only one accepted spelling, so the cache cannot
// grow beyond the roughly 600 names in the zone database.
var zoneCache sync.Map

var (
	zoneNamePattern = regexp.MustCompile(`^[\w+-]{1,32}(/[\w+-]{1,32}){0,2}$`)
	zoneWordPattern = regexp.MustCompile(`[A-Za-z]+`)

	// unportableNames are the first path elements of zone names that are missing or different on
	// some machines.
	unportableNames = strings.Fields("Local Localtime Posix Posixrules Right Systemv Factory")

	// irregularWords are the words in zone names that are not capitalized like "Berlin".
	irregularWords = strings.Fields(`
		ACT CDT CET CHAT CST EDT EET EST GB GMT HST IN LHI MDT MET MST NSW NZ PDT PRC PST ROC ROK
		SU UCT US UTC WET BajaNorte BajaSur ComodRivadavia DeNoronha DumontDUrville EasterIsland
		McMurdo au es of`)

	errZone = errors.New("must be an IANA time zone name, such as Europe/Berlin; letter case matters")
)

// Zone returns the location for an IANA name, or UTC for "". It refuses names that work on some
// machines only. It caches locations and is safe for concurrent use.
func Zone(name string) (*time.Location, error) {
	if name == "" {
		return time.UTC, nil
	}
	cached, _ := zoneCache.Load(name)
	if zone, ok := cached.(*time.Location); ok {
		return zone, nil
	}
	if !isPortable(name) {
		return nil, invalidError("Zone", name, errZone)
	}
	name = strings.Clone(name) // a cached substring would keep the whole original string alive
	zone, err := time.LoadLocation(name)
	if err != nil {
		return nil, invalidError("Zone", name, errZone)
	}
	zoneCache.Store(name, zone)
	return zone, nil
}

// isPortable reports whether a name means the same on all machines. LoadLocation cannot tell: it
// opens any file in the machine's zone directory, and on macOS it ignores letter case.
func isPortable(name string) bool {
	first, _, _ := strings.Cut(name, "/")
	return zoneNamePattern.MatchString(name) && !slices.Contains(unportableNames, first) &&
		name == zoneWordPattern.ReplaceAllStringFunc(name, canonicalCase)
}

// canonicalCase returns a word in the letter case that the zone database uses.
func canonicalCase(word string) string {
	for _, irregular := range irregularWords {
		if strings.EqualFold(word, irregular) {
			return irregular
		}
	}
	return strings.ToUpper(word[:1]) + strings.ToLower(word[1:])
}

// isZone reports whether a word is the name of a zone, in any letter case.
func isZone(word string) bool {
	_, err := Zone(zoneWordPattern.ReplaceAllStringFunc(word, canonicalCase))
	return err == nil
}
