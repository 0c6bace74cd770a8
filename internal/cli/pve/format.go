package pve

import (
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
)

// pveBool converts a spelling of yes or no to the API's form. Other values are returned unchanged, to be rejected
// later.
func pveBool(word string) string {
	switch strings.ToLower(word) {
	case "1", "yes", "on", "true":
		return "1"
	case "0", "no", "off", "false":
		return "0"
	}
	return word
}

// pveFormat holds the output options of Proxmox VE's commands.
type pveFormat struct{ format, noborder, noheader, quiet string }

func (p *pveFormat) check(cmd *cobra.Command) error {
	for name, v := range map[string]string{"noborder": p.noborder, "noheader": p.noheader, "quiet": p.quiet} {
		if v != "0" && v != "1" {
			return command.UsageError(cmd, "--%s must be 1 or 0, not %q", name, v)
		}
	}
	if !slices.Contains([]string{"text", "json", "json-pretty", "yaml"}, p.format) {
		return command.UsageError(cmd, "--output-format must be text, json, json-pretty or yaml, not %q", p.format)
	}
	return nil
}

// print writes rows. Text output is sorted by the first column.
func (p *pveFormat) print(env *command.Env, rows []map[string]any, columns []string) error {
	switch {
	case p.quiet == "1":
		return nil
	case p.format == "json":
		return json.NewEncoder(env.Stdout).Encode(rows)
	case p.format == "yaml":
		return output.YAML(env.Stdout, rows)
	case p.format == "json-pretty":
		return pretty(env.Stdout, rows)
	case len(rows) == 0:
		return nil
	}
	var cells [][]string
	for _, r := range rows {
		var line []string
		for _, c := range columns {
			text := ""
			if v, ok := r[c]; ok {
				text = output.OneLine(fmt.Sprint(v))
			}
			line = append(line, text)
		}
		cells = append(cells, line)
	}
	slices.SortStableFunc(cells, func(a, b []string) int { return strings.Compare(a[0], b[0]) })
	if p.noheader != "1" {
		cells = slices.Insert(cells, 0, columns)
	}
	if p.noborder == "1" {
		printPlain(env.Stdout, cells)
		return nil
	}
	printBoxed(env.Stdout, cells, p.noheader != "1", localeIsUTF8(env))
	return nil
}

// pretty writes JSON in the format of Perl's pretty printer.
func pretty(w io.Writer, v any) error {
	enc := json.NewEncoder(w)
	enc.SetIndent("", "   ")
	enc.SetEscapeHTML(false)
	return enc.Encode(v)
}

// localeIsUTF8 reports whether the terminal can show box-drawing characters.
func localeIsUTF8(env *command.Env) bool {
	for _, name := range []string{"LC_ALL", "LC_CTYPE", "LANG"} {
		if v := strings.ToLower(env.Getenv(name)); v != "" {
			return strings.Contains(v, "utf-8") || strings.Contains(v, "utf8")
		}
	}
	return false
}

// widths returns the width of each column.
func widths(cells [][]string) []int {
	out := make([]int, len(cells[0]))
	for _, line := range cells {
		for i, c := range line {
			out[i] = max(out[i], utf8.RuneCountInString(c))
		}
	}
	return out
}

func padded(s string, width int) string {
	return s + strings.Repeat(" ", width-utf8.RuneCountInString(s))
}

// printPlain writes columns separated by spaces.
func printPlain(w io.Writer, cells [][]string) {
	width := widths(cells)
	for _, line := range cells {
		var row strings.Builder
		for i, c := range line {
			row.WriteString(padded(c, width[i]) + " ")
		}
		fmt.Fprintln(w, strings.TrimRight(row.String(), " "))
	}
}

// ruler draws the lines between rows: left, fill, between, right.
type ruler [4]string

func (r ruler) line(width []int) string {
	var parts []string
	for _, n := range width {
		parts = append(parts, strings.Repeat(r[1], n+2))
	}
	return r[0] + strings.Join(parts, r[2]) + r[3]
}

// printBoxed writes a table with lines around each row, and a double one below the header.
func printBoxed(w io.Writer, cells [][]string, header, utf8 bool) {
	bar, top, below := "|", ruler{"+", "-", "+", "+"}, ruler{"+", "=", "+", "+"}
	between, bottom := top, top
	if utf8 {
		bar, top, below = "│", ruler{"┌", "─", "┬", "┐"}, ruler{"╞", "═", "╪", "╡"}
		between, bottom = ruler{"├", "─", "┼", "┤"}, ruler{"└", "─", "┴", "┘"}
	}
	width := widths(cells)
	fmt.Fprintln(w, top.line(width))
	for i, line := range cells {
		for j, c := range line {
			fmt.Fprintf(w, "%s %s ", bar, padded(c, width[j]))
		}
		fmt.Fprintln(w, bar)
		switch {
		case i == len(cells)-1:
		case i == 0 && header:
			fmt.Fprintln(w, below.line(width))
		default:
			fmt.Fprintln(w, between.line(width))
		}
	}
	fmt.Fprintln(w, bottom.line(width))
}
