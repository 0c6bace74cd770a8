// Command figures writes the results of `make study` and `make bench` into docs/reference/performance.md. It measures
// nothing, and leaves the page's prose alone.
//
//	figures COMMIT AREA,...
//
// Invariant: the page changes only if every figure of the areas (all, if the list is empty) was measured, on that
// commit and on one kind of host. Start reading in tables.go.
package main

import (
	"errors"
	"fmt"
	"os"
	"regexp"
	"strings"
)

const pagePath = "docs/reference/performance.md"

func main() {
	if len(os.Args) != 3 || len(os.Args[1]) < 7 {
		fmt.Fprintln(os.Stderr, "figures: give at least 7 digits of a commit, as in make figures COMMIT=7a71ea2")
		os.Exit(2)
	}
	if err := update(pagePath, "out", os.Args[1], os.Args[2]); err != nil {
		fmt.Fprintf(os.Stderr, "figures: %s is unchanged:\n%v\n", pagePath, err)
		os.Exit(1)
	}
	fmt.Println("updated", pagePath)
}

// update rewrites a page with the results of a commit that are in the directory out.
func update(path, out, commit, areas string) error {
	selected, err := parseAreas(areas)
	if err != nil {
		return err
	}
	page, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	r := newResults(out, commit, selected)
	text := r.fill(string(page))
	if len(r.problems) > 0 {
		return errors.New("  " + strings.Join(r.problems, "\n  "))
	}
	return os.WriteFile(path, []byte(text), 0o644)
}

// block matches a marker and the lines after it, up to the next empty one.
func block() *regexp.Regexp { return regexp.MustCompile(`(?m)^<!-- figures: (.*) -->\n(.+\n?)*`) }

// runBlock names the hosts and commits. It is filled last, because it describes what the others have read.
const runBlock = "run"

func (r *results) fill(page string) string {
	marked, all := block(), r.blocks()
	for _, last := range []bool{false, true} {
		page = marked.ReplaceAllStringFunc(page, func(old string) string {
			name := marked.FindStringSubmatch(old)[1]
			if all[name] == nil && name != runBlock {
				r.problem("The page has a marker for %q, which scripts/figures/tables.go lacks: correct either.", name)
				return old
			}
			if last != (name == runBlock) {
				return old
			}
			lines := strings.Split(strings.TrimSuffix(old, "\n"), "\n")[1:]
			if last {
				lines = r.runs(lines)
			} else {
				lines = r.keep(name, all[name](), lines)
			}
			return fmt.Sprintf("<!-- figures: %s -->\n%s\n", name, strings.Join(lines, "\n"))
		})
	}
	return page
}
