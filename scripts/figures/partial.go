package main

import (
	"fmt"
	"slices"
	"strings"
)

// A partial update takes the results of some areas, and keeps the page's rows of the others. The table of runs then
// shows which commit and host each area's figures are from.

// areaNames are the study and the areas of `make bench`.
func areaNames() []string {
	return []string{"study", "unit", "lab", "ha", "web", "stock", "migration", "storage", "containers", "backup"}
}

// parseAreas splits a list with commas. An empty list means all areas.
func parseAreas(list string) ([]string, error) {
	if list == "" {
		return areaNames(), nil
	}
	names := strings.Split(list, ",")
	for _, name := range names {
		if !slices.Contains(areaNames(), name) {
			return nil, fmt.Errorf("unknown area %q: use one or more of %s", name, strings.Join(areaNames(), ","))
		}
	}
	return names, nil
}

func (r *results) omits(area string) bool { return !slices.Contains(r.selected, area) }

// kept is the text of a cell, and the name of a figure, from an area that is omitted or lacks the result.
const kept = "\x00"

// headerLines is the number of lines before the rows of a table.
const headerLines = 2

func splitRow(line string) []string { return strings.Split(strings.Trim(line, "| "), " | ") }

// keep returns the new lines of a block, with the old ones in place of those from omitted areas.
func (r *results) keep(name string, lines, old []string) []string {
	if slices.Contains(lines, kept) { // the area determines the rows, too
		return old
	}
	for i, line := range lines {
		if !strings.Contains(line, kept) {
			continue
		}
		label := splitRow(line)[0]
		j := slices.IndexFunc(old, func(o string) bool { return splitRow(o)[0] == label })
		if j >= 0 && old[0] == lines[0] {
			lines[i] = old[j]
		} else if len(r.problems) == 0 { // a missing result also leaves a cell without a figure
			r.problem("The table %q has a new column or the new row %q: add its area to AREA.", name, label)
		}
	}
	return lines
}

// runs returns a table with a row for each combination of commit and host. old is the table on the page.
func (r *results) runs(old []string) []string {
	var origins []string
	labels := map[string][]string{}
	for _, area := range areaNames() {
		label, origin := "`"+area+"`", r.host.Commit+" | "+describe(r.host)
		if r.omits(area) {
			label, origin = r.oldRun(label, old)
		} else if slices.Contains(r.failed, area) {
			label += " (failed)"
		}
		if labels[origin] == nil {
			origins = append(origins, origin)
		}
		labels[origin] = append(labels[origin], label)
	}
	rows := header("Area", "Commit", "Host")
	for _, origin := range origins {
		rows = append(rows, row(strings.Join(labels[origin], ", "), origin))
	}
	return rows
}

// oldRun finds an area in the table of runs, and returns its label there and the other cells of its row.
func (r *results) oldRun(area string, table []string) (label, origin string) {
	for _, line := range table[min(headerLines, len(table)):] {
		cells := splitRow(line)
		for label := range strings.SplitSeq(cells[0], ", ") {
			if strings.HasPrefix(label, area) {
				return label, strings.Join(cells[1:], " | ")
			}
		}
	}
	r.problem("The table of runs lacks the area %s: add it to AREA.", area)
	return area, ""
}
