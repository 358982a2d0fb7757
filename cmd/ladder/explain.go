package main

import (
	"cmp"
	"encoding/xml"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/rabbitladder/ladder"
)

type explainCommand struct {
	Delay       duration `arg:"" help:"The delay, such as 42s, 1h30m or 7d."`
	Destination string   `arg:"" optional:"" help:"The destination of the message." default:"email.delivery"`
	Slack       string   `help:"How much longer the message may wait to save hops: a percentage such as 1%, or a duration such as 5m."`
	SVG         string   `help:"Also draw the way as an SVG file." name:"svg" placeholder:"FILE" type:"path"`
}

func (explainCommand) Help() string {
	return `Shows the levels in which a message with this delay waits, one after another.

Examples:
  ladder explain 42s
  ladder explain 1023s billing --slack 1%
  ladder --levels 24 --unit 500ms explain 30d --svg way.svg`
}

// A delayPath lists the levels (queues with fixed TTLs) in which a message waits, one after
// another, to get its delay.
type delayPath struct {
	Ladder  string        `json:"ladder"`
	Asked   time.Duration `json:"asked_ns"`
	Waits   time.Duration `json:"waits_ns"`
	Units   uint64        `json:"units"`
	Hops    int           `json:"hops"`
	Horizon time.Duration `json:"horizon_ns"`
	// The message is published to Exchange with the routing key Key.
	Exchange string `json:"exchange"`
	Key      string `json:"key"`
	Steps    []hop  `json:"steps"`
}

// A hop is a message's stay in one level. From and Until count from the time of publishing.
type hop struct {
	Level int           `json:"level"`
	Queue string        `json:"queue"`
	Wait  time.Duration `json:"wait_ns"`
	From  time.Duration `json:"from_ns"`
	Until time.Duration `json:"until_ns"`
}

func planPath(l *ladder.Ladder, delay, slack time.Duration, destination string) (delayPath, error) {
	units, err := l.UnitsWithin(delay, slack)
	if err != nil {
		return delayPath{}, err
	}
	total := time.Duration(units) * l.Config().Unit
	route, err := l.Route(total, destination)
	if err != nil {
		return delayPath{}, err
	}
	w := delayPath{
		Ladder:   l.String(),
		Asked:    delay,
		Waits:    total,
		Units:    units,
		Hops:     route.Hops(),
		Horizon:  l.Horizon(),
		Exchange: route.Exchange,
		Key:      route.Key,
	}
	var from time.Duration
	for k, wait := range l.Waits(units) {
		w.Steps = append(w.Steps, hop{
			Level: k,
			Queue: l.Level(k),
			Wait:  wait,
			From:  from,
			Until: from + wait,
		})
		from += wait
	}
	return w, nil
}

func (c *explainCommand) Run(flags *ladderFlags, stdio streams) error {
	l, err := flags.ladder()
	if err != nil {
		return err
	}
	if err := checkDelay(l, c.Delay); err != nil {
		return err
	}
	slack, err := parseSlack(c.Slack, time.Duration(c.Delay))
	if err != nil {
		return err
	}
	exact, err := planPath(l, time.Duration(c.Delay), 0, c.Destination)
	if err != nil {
		return err
	}
	chosen, err := planPath(l, time.Duration(c.Delay), slack, c.Destination)
	if err != nil {
		return err
	}
	if c.SVG != "" {
		if err := writeFile(c.SVG, func(w io.Writer) error { return drawDelayPath(w, l, chosen) }); err != nil {
			return err
		}
	}
	if flags.wantsJSON() {
		return writeJSON(stdio.out, chosen)
	}
	maxHeld := cmp.Or(l.Config().MaxHoldingDelay, ladder.DefaultMaxHoldingDelay)
	if len(l.HoldingQueues()) > 0 && chosen.Asked > 0 && chosen.Asked <= maxHeld {
		printProse(stdio.out, "On RabbitMQ 4.4, a new message with this delay can wait in a holding queue, without rounding or slack. Otherwise it takes this path:")
		fmt.Fprintln(stdio.out)
	}
	return printDelayPath(stdio.out, chosen, exact, slack)
}

// parseSlack parses --slack: a percentage of the delay, such as "1%", or a duration, such as "5m".
func parseSlack(text string, delay time.Duration) (time.Duration, error) {
	if text == "" {
		return 0, nil
	}
	if percent, ok := strings.CutSuffix(text, "%"); ok {
		fraction, err := strconv.ParseFloat(percent, 64)
		inRange := fraction >= 0 && fraction <= 100 // false for NaN
		if err != nil || !inRange {
			return 0, fmt.Errorf("%w: --slack %s: must be from 0%% to 100%%, or a duration such as 5m", errUsage, text)
		}
		return time.Duration(float64(delay) * fraction / 100), nil
	}
	var d duration
	if err := d.UnmarshalText([]byte(text)); err != nil || d < 0 {
		return 0, fmt.Errorf("%w: --slack %s: must be a percentage such as 1%%, or a duration such as 5m", errUsage, text)
	}
	return time.Duration(d), nil
}

func printDelayPath(out io.Writer, w, exact delayPath, slack time.Duration) error {
	asked := fmt.Sprintf("%s on %s (up to %s)", formatDuration(w.Asked), w.Ladder, formatDuration(w.Horizon))
	hops := pluralize(w.Hops, "hop")
	printProse(out, fmt.Sprintf("%s: waits %s, %s", asked, formatDuration(w.Waits), hops))
	fmt.Fprintln(out)
	if len(w.Steps) > 0 {
		t := newTable(out, "  ",
			column{title: "level"},
			column{title: "waits"},
			column{title: "from", minor: 2},
			column{title: "until"},
			nameColumn("queue", 1),
		)
		for _, s := range w.Steps {
			t.row(fmt.Sprintf("%02d", s.Level), formatDuration(s.Wait), formatDuration(s.From), formatDuration(s.Until), s.Queue)
		}
		if err := t.Flush(); err != nil {
			return err
		}
		fmt.Fprintln(out)
	}
	printWrapped(out, "  ", "    ", cell{text: "entry exchange  " + w.Exchange})
	printWrapped(out, "  ", "    ", cell{text: "routing key     " + w.Key})
	if slack > 0 {
		exactHops := pluralize(exact.Hops, "hop")
		extraWait := formatDuration(w.Waits - exact.Waits)
		effect := fmt.Sprintf("up to %s more: %s instead of %s, for %s more", formatDuration(slack), hops, exactHops, extraWait)
		printWrapped(out, "  ", "    ", cell{text: "slack           " + effect})
	}
	return nil
}

// drawDelayPath writes an SVG image with a box for each level, longest wait first, and the
// message's path through the boxes.
func drawDelayPath(out io.Writer, l *ladder.Ladder, w delayPath) error {
	const (
		boxWidth  = 150
		boxHeight = 34
		gap       = 10
		left      = 20
		top       = 60
		baseline  = 22 // of the text, from the top of its box
		bulge     = 50 // from the boxes to the control points of a curve
		noteGap   = 70 // from a box to its note
	)
	waits := map[int]bool{}
	for _, s := range w.Steps {
		waits[s.Level] = true
	}
	levels := l.Config().Levels
	var b strings.Builder
	y := func(row int) int { return top + row*(boxHeight+gap) }
	height := y(levels+1) + 10
	text := func(x, y int, anchor, weight, content string) {
		fmt.Fprintf(&b, `<text x="%d" y="%d" text-anchor="%s" font-weight="%s">`, x, y, anchor, weight)
		_ = xml.EscapeText(&b, []byte(content))
		b.WriteString("</text>\n")
	}
	fmt.Fprintf(&b, `<svg xmlns="http://www.w3.org/2000/svg" width="520" height="%d" font-family="sans-serif" font-size="13" fill="#222">`+"\n", height)
	fmt.Fprintf(&b, `<rect width="520" height="%d" fill="#fff"/>`+"\n", height)
	text(left, 26, "start", "bold", fmt.Sprintf("%s on %s: %s", formatDuration(w.Asked), w.Ladder, pluralize(w.Hops, "hop")))
	text(left, 46, "start", "normal", w.Key)
	var from time.Duration
	last := -1
	for row := range levels + 1 {
		k := levels - 1 - row
		name := "delivery"
		note := formatDuration(w.Waits)
		fill, stroke := "#1b6ca8", "#1b6ca8"
		if k >= 0 {
			name = fmt.Sprintf("level %02d: %s", k, formatDuration(l.Config().Unit<<k))
			note = ""
			if waits[k] {
				wait := l.Config().Unit << k
				note = fmt.Sprintf("%s to %s", formatDuration(from), formatDuration(from+wait))
				from += wait
			} else {
				fill, stroke = "#f2f3f5", "#b4b9bf"
			}
		}
		fmt.Fprintf(&b, `<rect x="%d" y="%d" width="%d" height="%d" rx="4" fill="%s" stroke="%s"/>`+"\n", left, y(row), boxWidth, boxHeight, fill, stroke)
		on := k < 0 || waits[k]
		if on {
			b.WriteString(`<g fill="#fff">`)
		} else {
			b.WriteString(`<g fill="#777">`)
		}
		text(left+boxWidth/2, y(row)+baseline, "middle", "normal", name)
		b.WriteString("</g>\n")
		if !on {
			continue
		}
		text(left+boxWidth+noteGap, y(row)+baseline, "start", "normal", note)
		if last >= 0 {
			x := left + boxWidth
			startY := y(last) + boxHeight/2
			endY := y(row) + boxHeight/2
			fmt.Fprintf(&b, `<path d="M%d %d C%d %d %d %d %d %d" fill="none" stroke="#1b6ca8" stroke-width="2"/>`+"\n",
				x, startY, x+bulge, startY, x+bulge, endY, x+2, endY)
		}
		last = row
	}
	b.WriteString("</svg>\n")
	_, err := out.Write([]byte(b.String()))
	return err
}

func writeFile(path string, write func(io.Writer) error) error {
	f, err := os.Create(path) //nolint:gosec // G304: the user says where
	if err != nil {
		return err
	}
	if err := write(f); err != nil {
		_ = f.Close()
		return err
	}
	return f.Close()
}
