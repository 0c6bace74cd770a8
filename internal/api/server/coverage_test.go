package server_test

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/apitest"
)

// `go test ./internal/api/server -run TheDocument -update` writes it.
func TestTheDocumentOfWhatIsBuiltIsTrue(t *testing.T) {
	srv := serve(t, apitest.New())
	resp, err := http.Get(srv.URL + api.Prefix + "/sauh/coverage")
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	var answer struct{ Data api.Coverage }
	if err := json.Unmarshal(b, &answer); err != nil {
		t.Fatal(err)
	}
	golden(t, "../../../docs/reference/api.md", document(answer.Data))
}

func document(c api.Coverage) string {
	var b strings.Builder
	fmt.Fprintf(&b, `# What there is of Proxmox VE's API

Of the %d methods that Proxmox VE %s has, Sauh has %d. The others answer 501 with their name. A running cluster says the same with `+"`sauh api get /sauh/coverage`"+`.
This page is made by a test, which fails when it is no longer true.

A parameter that a method lacks is refused, unless it has the value that Proxmox VE would take without it. `+"`PUT /cluster/options`"+` refuses what it lacks with any value.

## Built

| method | lacks | has beyond Proxmox VE |
|---|---|---|
`, len(c.Built)+len(c.Missing), c.Version, len(c.Built))
	for _, m := range c.Built {
		fmt.Fprintf(&b, "| `%s %s` | %s | %s |\n", m.Method, m.Path, strings.Join(m.Lacks, ", "), strings.Join(m.More, ", "))
	}
	b.WriteString("\n## Missing\n\n| path | methods |\n|---|---|\n")
	for i, m := range c.Missing {
		if i > 0 && c.Missing[i-1].Path == m.Path {
			b.WriteString(", " + m.Method)
			continue
		}
		if i > 0 {
			b.WriteString(" |\n")
		}
		fmt.Fprintf(&b, "| `%s` | %s", m.Path, m.Method)
	}
	if len(c.Missing) > 0 {
		b.WriteString(" |\n")
	}
	return b.String()
}

func TestWhatIsNotBuiltAnswersWithItsName(t *testing.T) {
	srv := serve(t, apitest.New())
	for line, want := range map[string]string{
		"GET /nodes/n1/lxc/100/pending":   "501 Method 'GET /nodes/n1/lxc/100/pending' not implemented: Sauh does not have Proxmox VE's GET /nodes/{node}/lxc/{vmid}/pending yet",
		"POST /cluster/sdn/zones zone=z1": "501 Method 'POST /cluster/sdn/zones' not implemented: Sauh does not have Proxmox VE's POST /cluster/sdn/zones yet",
		"GET /no/such/path":               "501 Method 'GET /no/such/path' not implemented\n",
		"PUT /version":                    "501 Method 'PUT /version' not implemented\n",
	} {
		if got := exchange(t, srv, line); !strings.Contains(got, "< "+want) {
			t.Errorf("got\n%swant %s", got, want)
		}
	}
}
