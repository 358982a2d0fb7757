package ladderui_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/rabbitladder/ladder/internal/test/patience"
	"github.com/rabbitladder/ladder/timer"
)

func TestOneCustomersTimer(t *testing.T) {
	t.Parallel()
	s := newTimerSite(t)
	timers, db := s.timers, s.pool
	due := time.Now().Add(72 * time.Hour)
	for i := range 130 {
		to := []string{destination, "invoice"}[i/60%2]
		_, err := timers.Schedule(patience.Context(t), db, timer.Timer{Destination: to, Key: fmt.Sprintf("trial:Customer-%03d:end", i), At: due})
		require.NoError(t, err)
	}
	page := s.open("explain", true)
	page.click(`//a[.="Timers"]`)
	page.sees("Customer-129", "Customer-089", "due in 3d", "are in Europe/Berlin")
	page.click(`//a[.="More timers"]`)
	page.sees("Customer-090", "Customer-119")
	require.Equal(t, 30, eval[int](page, `document.querySelectorAll("article").length`))

	page.fill("Key contains", " customer-077 ")
	page.click(`//button[.="Search"]`)
	page.sees("Customer-077", "for invoice")
	page.fill("New time", "soon")
	page.click(`//button[.="Move"]`)
	page.sees(`"soon"`, "a delay such as 3h")
	year := time.Now().Year() + 1
	page.fill("New time", fmt.Sprint(year, "-12-24 9:00"))
	page.click(`//button[.="Move"]`)
	page.sees(fmt.Sprint("at ", year, "-12-24 09:00:00 +01:00."))
	moved, err := timers.List(patience.Context(t), db, "invoice", timer.ListOptions{Contains: "077"})
	require.NoError(t, err)
	require.Len(t, moved, 1)
	require.Equal(t, time.Date(year, 12, 24, 8, 0, 0, 0, time.UTC), moved[0].Due.UTC())
	page.click(`//summary`)
	page.click(`//button[.="Never send this message"]`)
	page.sees("Customer-077:end is cancelled", "There are no such timers")
}

func TestTimersWithoutScripts(t *testing.T) {
	t.Parallel()
	s := newTimerSite(t)
	timers, db := s.timers, s.pool
	for _, key := range []string{"trial:1", "other\nline"} {
		_, err := timers.Schedule(patience.Context(t), db, timer.Timer{Destination: destination, Key: key, At: time.Now().Add(time.Hour)})
		require.NoError(t, err)
	}
	page := s.open("timers", false)
	page.sees("are in UTC")
	page.click(`//article[contains(., "other")]//summary`)
	page.click(`//article[contains(., "other")]//button[.="Never send this message"]`)
	page.sees("other line is cancelled")
	page.fill("New time", "30d")
	page.click(`//button[.="Move"]`)
	page.sees("trial:1 is due in 30d")
	left, err := timers.List(patience.Context(t), db, destination, timer.ListOptions{})
	require.NoError(t, err)
	require.Len(t, left, 1)
	require.WithinDuration(t, time.Now().Add(30*24*time.Hour), left[0].Due, patience.Limit)
}
