package notify

import (
	"fmt"
	"html"
	"maps"
	"regexp"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"sauh.dev/sauh/internal/core/handlebars"
	"sauh.dev/sauh/internal/core/textfile"
	"sauh.dev/sauh/internal/core/units"
)

// TemplateDir has the files that replace the subject or the body of a type of notification.
const TemplateDir = "notification-templates/default/"

// The ends of the names of template files.
const subjectFile, bodyFile, htmlFile = "-subject.txt.hbs", "-body.txt.hbs", "-body.html.hbs"

// dataNames returns the keys of [Notification.Data] for a type. They are those of Proxmox VE's templates.
func dataNames(typ string) []string {
	return strings.Fields(map[string]string{
		Backup:         "error guest-table logs status-text total-size total-time",
		Replication:    "error failure-count job-id job-target last-sync",
		Fencing:        "failed-node",
		PackageUpdates: "available-updates",
		Test:           "target",
	}[typ])
}

// Override applies the templates that read finds, by their paths. As in Proxmox VE, a template that fails is skipped.
// Times are written in zone.
func (n Notification) Override(cluster string, zone *time.Location, read func(path string) []byte) Notification {
	original := n
	render := func(suffix string, into *string) bool {
		file := read(TemplateDir + n.Fields[FieldType] + suffix)
		if len(file) == 0 {
			return false
		}
		text, _, err := original.renderFile(file, suffix, cluster, zone)
		if text = strings.TrimSpace(text); err != nil || text == "" {
			return false
		}
		*into = text
		return true
	}
	n.OwnTitle = render(subjectFile, &n.Title)
	render(bodyFile, &n.Message)
	if render(htmlFile, &n.HTML); len(n.HTML) > maxHTML {
		n.HTML = "" // it cannot be shortened, and the text remains
	}
	return n
}

func (n Notification) renderFile(file []byte, suffix, cluster string, zone *time.Location) (string, *scope, error) {
	s := newScope(n)
	maps.Copy(s.data, n.Data)
	s.data["hostname"], s.data["fqdn"], s.data["cluster-name"] = n.Fields[FieldHostname],
		n.Fields[FieldHostname], cluster
	formats := formatters(zone)
	for name, format := range formats {
		s.helpers[name] = func(value any) (any, error) { return format.text(value), nil }
	}
	encode, table := verbatim, textTable
	if suffix == htmlFile {
		encode, table = html.EscapeString, htmlTable
	}
	s.helpers["table"] = encoder(func(value any) string { return table(cells(value, formats)) })
	file, err := textfile.Decode(file)
	if err != nil {
		return "", s, err
	}
	text, err := s.render(strings.ReplaceAll(string(file), "\r\n", "\n"), encode)
	return text, s, err
}

var templateName = regexp.MustCompile(`^` + TemplateDir + `(.+)(-subject\.txt\.hbs|-body\.(?:txt|html)\.hbs)$`)

// TemplateWarnings returns what has no effect in a file below notification-templates.
func TemplateWarnings(path string, file []byte) (out []string) {
	m := templateName.FindStringSubmatch(path)
	if types := append(Types(), Test); m == nil || !slices.Contains(types, m[1]) {
		return []string{fmt.Sprintf("the file has no effect: name it %sTYPE%s, %s or %s, where TYPE is one of %s",
			TemplateDir, subjectFile, bodyFile, htmlFile, strings.Join(types, ", "))}
	}
	n := samples()[0]
	n.Data = map[string]any{}
	for _, name := range dataNames(m[1]) {
		n.Data[name] = nil
	}
	_, s, err := n.renderFile(file, m[2], "", time.UTC)
	if err != nil {
		return []string{"the file has no effect: " + err.Error()}
	}
	return s.warnings()
}

// formatter writes a number for people.
type formatter func(n float64) string

func (f formatter) text(value any) string {
	if n, ok := handlebars.Number(value); ok && f != nil {
		return f(n)
	}
	return textOf(value)
}

// The names of the helpers that format numbers, and of the formats of a [Column].
const (
	FormatBytes    = "human-bytes"
	FormatDuration = "duration"
)

func formatters(zone *time.Location) map[string]formatter {
	return map[string]formatter{
		FormatBytes:    func(n float64) string { return units.FormatBytes(int64(n)) },
		FormatDuration: func(n float64) string { return (time.Duration(n) * time.Second).String() },
		"timestamp":    func(n float64) string { return time.Unix(int64(n), 0).In(zone).Format(time.DateTime) },
	}
}

// Column describes a column of a [Table]. ID is the key in each row, and Format is "" for text.
type Column struct{ Label, ID, Format string }

// Table returns a value of [Notification.Data] that the helper "table" takes. Each row is a map[string]any.
func Table(columns []Column, rows []any) map[string]any {
	return map[string]any{"columns": columns, "data": rows}
}

// cells returns the labels and rows of a [Table], or nothing for another value.
func cells(value any, formats map[string]formatter) (out [][]string) {
	table, _ := value.(map[string]any)
	columns, ok := table["columns"].([]Column)
	if !ok {
		return nil
	}
	rows, _ := table["data"].([]any)
	out = make([][]string, 1+len(rows))
	for _, c := range columns {
		out[0] = append(out[0], c.Label)
		for i, row := range rows {
			values, _ := row.(map[string]any)
			out[i+1] = append(out[i+1], OneLine(formats[c.Format].text(values[c.ID])))
		}
	}
	return out
}

func textTable(rows [][]string) string {
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 0, 2, ' ', 0)
	for _, row := range rows {
		fmt.Fprintln(w, strings.Join(row, "\t"))
	}
	_ = w.Flush() // a strings.Builder never fails
	return b.String()
}

func htmlTable(rows [][]string) string {
	var b strings.Builder
	tag := "th"
	for _, row := range rows {
		b.WriteString("<tr>")
		for _, cell := range row {
			fmt.Fprintf(&b, "<%s>%s</%[1]s>", tag, html.EscapeString(cell))
		}
		b.WriteString("</tr>\n")
		tag = "td"
	}
	return "<table>\n" + b.String() + "</table>"
}
