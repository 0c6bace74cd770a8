package notify

import (
	"strings"
	"testing"
	"time"
)

func TestTemplateFilesReplaceTheTextsUnlessTheyFail(t *testing.T) {
	n := UpdatesAvailable("n1", []Update{{"a<b", "1", "2"}}, time.Unix(90, 0))
	override := func(files map[string]string) Notification {
		return n.Override("demo", time.UTC, func(path string) []byte {
			return []byte(files[strings.TrimPrefix(path, TemplateDir+PackageUpdates)])
		})
	}
	got := override(map[string]string{
		subjectFile: "\ufeff{{cluster-name}}/{{fqdn}}: {{title}}\r\n",
		bodyFile:    "{{timestamp timestamp}} {{duration 90}} {{human-bytes 2048}}\r\n{{table available-updates}}",
		htmlFile:    "{{#each available-updates.data}}<i>{{package-name}}</i>{{/each}}{{table available-updates}}",
	})
	if got.Subject("demo") != "demo/n1: "+n.Title ||
		got.Message != "1970-01-01 00:01:30 1m30s 2.0 KiB\n"+strings.TrimSpace(n.Message) ||
		!strings.HasPrefix(got.HTML, "<i>a&lt;b</i><table>") || !strings.Contains(got.HTML, "<td>a&lt;b</td>") {
		t.Errorf("got %+v", got)
	}
	got = override(map[string]string{subjectFile: "{{#if title}}", bodyFile: "{{nothing}}"})
	if got.Subject("demo") != "[demo] "+n.Title || got.Message != n.Message || got.HTML != "" {
		t.Errorf("with broken templates: %+v", got)
	}
}

func TestATemplateFileThatCannotWorkGetsAWarning(t *testing.T) {
	for _, c := range [][3]string{
		{"vzdump-body.txt.hbs", "{{error}}{{table guest-table}}{{duration total-time}}{{logs}}"},
		{"vzdump-body.txt.hbs", "{{job-target}}", "always empty"},
		{"test-subject.txt.hbs", "{{#if title}}", "no effect: the block"},
		{"backup-body.txt.hbs", "a", "no effect: name it"},
	} {
		got := TemplateWarnings(TemplateDir+c[0], []byte(c[1]))
		if len(got) != min(1, len(c[2])) || !strings.Contains(strings.Join(got, ""), c[2]) {
			t.Errorf("%s: got %q", c[1], got)
		}
	}
}
