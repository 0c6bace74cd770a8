package server_test

import (
	"fmt"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/testutil/golden"
)

var (
	uuid      = regexp.MustCompile(`[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}`)
	taskStamp = regexp.MustCompile(`UPID:n1(:[0-9A-F]+){3}:`)
	nextRun   = regexp.MustCompile(`"next-run":[1-9]\d*`)
)

// nodeTranscript is [transcript] on a real node. Each request is followed by the results of the tasks that it started.
// $UUID stands for the last UUID in a response, and $DIR for the node's directory; replace has further pairs of a
// placeholder and its value.
func nodeTranscript(t *testing.T, name string, n *demotest.Node, lines string, replace ...string) {
	t.Helper()
	srv, reported := serveBackend(t, n.Backend), map[string]bool{}
	replace = append(replace, "$DIR", n.Dir, "$UUID", "$UUID")
	var got strings.Builder
	for line := range strings.Lines(strings.TrimSpace(lines)) {
		answer := exchange(t, srv, strings.NewReplacer(replace...).Replace(strings.TrimSpace(line)))
		if id := uuid.FindString(answer); id != "" {
			replace[len(replace)-1] = id
		}
		got.WriteString(answer)
		n.Settle()
		for _, task := range testutil.Value(n.Backend.Tasks.ListTasks(t.Context()))(t) {
			if !reported[task.UPID] {
				reported[task.UPID] = true
				fmt.Fprintf(&got, "= task %s: %s\n", task.Type, task.ExitStatus)
			}
		}
	}
	for _, c := range n.Fake.Calls() {
		got.WriteString("= " + c + "\n")
	}
	text := uuid.ReplaceAllLiteralString(got.String(), "$UUID")
	for i := 0; i < len(replace); i += 2 {
		text = strings.ReplaceAll(text, replace[i+1], replace[i])
	}
	text = nextRun.ReplaceAllString(taskStamp.ReplaceAllString(text, "UPID:n1:STAMP:"), `"next-run":TIME`)
	golden.Check(t, "testdata/"+name+".golden", text)
}

// nodeWithUsers is [office] on a real node.
func nodeWithUsers(t *testing.T, lines string) (*httptest.Server, *demotest.Node) {
	t.Helper()
	n, book := demotest.New(t), bookOf(t, lines)
	testutil.Must(t, n.Backend.Access.ChangeBook(t.Context(), func(b *access.Book) error {
		b.Config, b.Secrets = book.Config, book.Secrets
		return nil
	}))
	srv := httptest.NewTLSServer(server.New(n.Backend, server.Options{}))
	t.Cleanup(srv.Close)
	return srv, n
}
