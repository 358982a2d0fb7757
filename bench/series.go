package main

import "strings"

// onBroker stands between a section's name and the release series of its broker.
const onBroker = " on RabbitMQ "

// seriesOf returns the release series of a version of RabbitMQ, such as 4.4 for 4.4.2.
func seriesOf(brokerVersion string) string {
	major, rest, _ := strings.Cut(brokerVersion, ".")
	minor, _, _ := strings.Cut(rest, ".")
	return major + "." + minor
}

// forSeries adds a release series to the names of sections and of their pictures, so that they
// replace no results of another series.
func forSeries(series string, sections map[string]*section, order []string) (renamed map[string]*section, names []string) {
	renamed = make(map[string]*section)
	for _, name := range order {
		s := *sections[name]
		s.figures = nil
		for _, f := range sections[name].figures {
			f.name += "-" + series
			f.title += ", RabbitMQ " + series
			s.figures = append(s.figures, f)
		}
		name += onBroker + series
		renamed[name] = &s
		names = append(names, name)
	}
	return renamed, names
}
