// Command figures writes the results of `make study` (the experiment suite) and `make bench` into
// docs/reference/performance.md. A figure is one measured value. The command takes no arguments, measures nothing, and
// leaves the page's prose alone.
//
// Invariant: each row names the commit and host that it was measured on, and changes only if all of its figures have a
// result. Start reading in tables.go.
package main

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
)

const pagePath = "docs/reference/performance.md"

func main() {
	if len(os.Args) > 1 {
		fmt.Fprintln(os.Stderr, "figures: this command takes no arguments")
		os.Exit(2)
	}
	notes, err := update(pagePath, "out")
	if err != nil {
		fmt.Fprintf(os.Stderr, "figures: %s is unchanged: %v\n", pagePath, err)
		os.Exit(1)
	}
	fmt.Println(strings.Join(notes, "\n"))
}

// update rewrites a page with the results in the directory out. The notes say what it has used and ignored.
func update(path, out string) (notes []string, err error) {
	page, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	r, err := load(out)
	if err != nil {
		return nil, err
	}
	text, err := r.fill(string(page))
	if err != nil {
		return nil, err
	}
	summary := fmt.Sprintf("%s: %d rows have a result, and %d stay as they were.", path, r.written, r.kept)
	return append(r.notes, summary), os.WriteFile(path, []byte(text), 0o644)
}

// block matches a <!-- figures: NAME --> comment and the lines after it, up to the next empty one.
func block() *regexp.Regexp { return regexp.MustCompile(`(?m)^<!-- figures: (.*) -->\n((?:.+\n?)*)`) }

// hostsBlock names the table that explains the letters by which the other tables refer to the hosts.
const hostsBlock = "hosts"

// headerLines is the number of lines before the rows of a table.
const headerLines = 2

func splitRow(line string) []string { return strings.Split(strings.Trim(line, "| \n"), " | ") }

func (r *results) fill(page string) (string, error) {
	marked, tables := block(), r.tables()
	var err error
	rewrite := func(hosts bool, lines func(name string, old []string) []string) {
		page = marked.ReplaceAllStringFunc(page, func(text string) string {
			m := marked.FindStringSubmatch(text)
			if hosts != (m[1] == hostsBlock) {
				return text
			}
			old := strings.Split(strings.TrimSuffix(m[2], "\n"), "\n")
			return fmt.Sprintf("<!-- figures: %s -->\n%s\n", m[1], strings.Join(lines(m[1], old), "\n"))
		})
	}
	letters := hostLetters{}
	rewrite(true, func(_ string, old []string) []string {
		for _, line := range old[min(headerLines, len(old)):] {
			letter, host, _ := strings.Cut(strings.Trim(line, "| "), " | ")
			letters[host] = letter
		}
		return old
	})
	rewrite(false, func(name string, old []string) []string {
		if tables[name] == nil {
			err = errors.Join(err, fmt.Errorf("scripts/figures/tables.go lacks the table %q of the page", name))
			return old
		}
		return r.merge(tables[name](), old, letters)
	})
	rewrite(true, func(string, []string) []string { return letters.usedIn(page) })
	return page, err
}

// merge returns the lines of a table. A row that lacks a result is taken from the old lines.
func (r *results) merge(t table, old []string, letters hostLetters) []string {
	lines := header(append(t.columns, "Commit, host")...)
	for _, cells := range t.rows {
		label := cells[0].text
		if slices.ContainsFunc(cells, func(c cell) bool { return c.missing }) {
			r.kept++
			i := slices.IndexFunc(old, func(line string) bool { return splitRow(line)[0] == label })
			if i >= 0 && old[0] == lines[0] {
				lines = append(lines, old[i])
			} else {
				lines = append(lines,
					line(append([]string{label, "not measured"}, make([]string, len(t.columns)-1)...)...))
			}
			continue
		}
		var texts, origins []string
		for _, c := range cells {
			if texts = append(texts, c.text); c.from != (origin{}) {
				origins = append(origins, c.from.commit+", "+letters.of(c.from.host))
			}
		}
		r.written++
		lines = append(lines, line(append(texts, strings.Join(slices.Compact(origins), "; "))...))
	}
	return lines
}

func line(cells ...string) string {
	return strings.Join(strings.Fields("| "+strings.Join(cells, " | ")+" |"), " ")
}

func header(cells ...string) []string {
	return []string{line(cells...), strings.Repeat("|---", len(cells)) + "|"}
}

// hostLetters has the letter for the description of each host.
type hostLetters map[string]string

// of returns the letter of a host. A new host gets the first free letter.
func (l hostLetters) of(host string) string {
	for letter := 'A'; l[host] == ""; letter++ {
		if !slices.Contains(slices.Collect(maps.Values(l)), string(letter)) {
			l[host] = string(letter)
		}
	}
	return l[host]
}

// usedIn returns the table of the hosts that a row of the page names.
func (l hostLetters) usedIn(page string) []string {
	var rows []string
	for host, letter := range l {
		if strings.Contains(page, ", "+letter+" |\n") || strings.Contains(page, ", "+letter+"; ") {
			rows = append(rows, line(letter, host))
		}
	}
	slices.Sort(rows)
	return append(header("Host", "Description"), rows...)
}
