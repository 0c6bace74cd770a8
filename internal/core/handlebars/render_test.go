package handlebars_test

import (
	"fmt"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/core/handlebars"
)

func render(template string) (string, error) {
	data := map[string]any{
		"severity": "error", "zero": 0, "time": int64(7), "text": "{{severity}}", "elsewhere": "x", "nullable": "y",
		"fields": map[string]any{"type": "vzdump", "job-id": "j1", "a.b": "dotted", "vmid": "100"},
		"list":   []any{"a", "b"}, "rows": []any{map[string]any{"id": 1}},
	}
	return handlebars.Render(template, data, handlebars.Options{
		Helpers:   map[string]handlebars.Helper{"twice": func(v any) (any, error) { return fmt.Sprint(v, "", v), nil }},
		Print:     func(v any) (string, error) { return fmt.Sprint(v), nil },
		Undefined: func(string) any { return "" },
	})
}

func TestTemplatesRender(t *testing.T) {
	for _, c := range [][2]string{
		{`{{#if (eq severity "error")}}5{{else}}3{{/if}}`, "5"},
		{`{{#if (eq severity 'info')}}1{{else if (ne time 7)}}2{{else unless zero}}3{{else}}4{{/if}}`, "3"},
		{`{{#if (and (or none text) (not zero) list)}}y{{^}}n{{/if}}`, "y"},
		{`{{#if zero}}a{{/if}}{{#if zero includeZero=true}}b{{/if}}{{#unless fields.none}}c{{/unless}}`, "bc"},
		{
			`{{gt time 6}} {{gte time 7.5}} {{lt fields.vmid 20}} {{lte "a" "b"}} {{gt none 1}}`,
			"true false false true false",
		},
		{
			`{{#each fields}}{{@key}}={{this}}{{#unless @last}},{{/unless}}{{/each}}`,
			"a.b=dotted,job-id=j1,type=vzdump,vmid=100",
		},
		{
			`{{#each list as |v i|}}{{i}}{{v}}{{@first}}{{../zero}}{{@root.time}}{{time}} {{/each}}`,
			"0atrue07 1bfalse07 ",
		},
		{`{{#each rows}}{{this.id}}{{id}}{{./id}}{{/each}}{{#each none}}a{{else}}b{{/each}}`, "111b"},
		{`{{#each ["x", 2]}}{{.}}{{/each}}`, "x2"},
		{`{{#with fields}}{{job-id}}{{/with}}{{#with fields as |f|}}{{f.vmid}}{{/with}}`, "j1100"},
		{`{{lookup fields "job-id"}} {{lookup list 1}} {{len list}} {{list.[0]}} {{fields/type}}`, "j1 b 2 a vzdump"},
		{`{{fields.[job-id]}} {{fields.a.b}} {{fields.[a.b]}}{{fields.}}{{text.x}}`, "j1 dotted dotted"},
		{`{{twice (twice "}}\"")}}`, `}}"}}"}}"}}"`},
		{`{"a":{{time}}}{{{text}}}{{&zero}}{{elsewhere}}{{nullable}}`, `{"a":7}{{severity}}0xy`},
		{`\{{time}} {{{{raw}}}}{{time}}{{{{/raw}}}}{{! a }}{{!-- }} --}}`, "{{time}} {{time}}"},
		{"a \n {{~time~}} \n b {{~#if time~}} c {{~else~}} d {{~/if}} {{~{zero}~}} .", "a7bc0."},
		{"a\n  {{#if time}}\n  b\n  {{else}}\n  c\n  {{/if}}\r\n{{time}}\n{{! note }}\nd", "a\n  b\n7\nd"},
	} {
		if got, err := render(c[0]); err != nil || got != c[1] {
			t.Errorf("%s: got %q, %v; want %q", c[0], got, err, c[1])
		}
	}
}

func TestBadTemplatesAreRefusedWithTheirCause(t *testing.T) {
	for _, c := range [][2]string{
		{"{{time", "closing }}"},
		{"{{}}", "expected a name"},
		{`{{twice "a}}`, "expected a name"},
		{"a\n{{#if zero}}{{upper text}}{{/if}}", `line 2: unknown helper "upper"`},
		{"{{#if time}}", "lacks its closing {{/if}}"},
		{"{{#if time}}{{/each}}", "lacks its closing {{/if}}"},
		{"{{#if time}}{{else}}{{else}}{{/if}}", "lacks its closing {{/if}}"},
		{"{{/if}}", "outside a block"},
		{`{{#if eq time 7}}{{/if}}`, "in parentheses"},
		{`{{#eq time 7}}{{/eq}}`, "unknown block"},
		{"{{eq time}}", "takes 2 values"},
		{"{{not (eq time 7}}", "closing parenthesis"},
		{"{{> footer}}", "partials"},
		{strings.Repeat("{{#if time}}", 101), "nested more than"},
		{"{{not " + strings.Repeat("(not ", 101), "nested more than"},
		{"{{" + strings.Repeat("twice (", 40) + "text" + strings.Repeat(")", 40) + "}}", "more than 1 MiB"},
		{strings.Repeat("{{#each @root.list}}", 60) + strings.Repeat("{{/each}}", 60), "more than 1 MiB"},
	} {
		if _, err := render(c[0]); err == nil || !strings.Contains(err.Error(), c[1]) {
			t.Errorf("%.60s: got %v, want %q", c[0], err, c[1])
		}
	}
}

func FuzzRender(f *testing.F) {
	f.Add("{{#each fields as |v k|}}\n{{~lookup ../list 0}}{{else if (eq [a].b 'c')}}{{{twice " +
		"\"x\"}}}{{/each}}{{!--x--}}")
	f.Fuzz(func(t *testing.T, template string) {
		got, err := render(template)
		if len(got) > handlebars.MaxOutput || err == nil && !strings.Contains(template, "{{") && got != template {
			t.Errorf("got %.100q", got)
		}
	})
}
