package server_test

import (
	"cmp"
	"context"
	"fmt"
	"net/http/httptest"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/testutil/golden"
)

var (
	// last finds what a later request can refer to.
	last = map[string]*regexp.Regexp{
		"$UUID":   regexp.MustCompile(`[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}`),
		"$DIGEST": regexp.MustCompile(`\b[0-9a-f]{40}\b`),
	}
	// varying matches the fields that depend on the time, on randomness or on the host's file system.
	varying = regexp.MustCompile(`"(pid|pstart|timestamp|next-run|silence_ms|used_fraction|pem|key)":` +
		`("[^"]{100,}"|[1-9][\d.e-]*|0\.[\d.e-]+)|"(total|used|avail|available|maxdisk|disk)":\d{5,}|"(uptime)":\d+`)
	uptime = regexp.MustCompile(`("cpus":\d+,)"uptime":\d+,`) // omitted in a guest's first second
	number = regexp.MustCompile(`\b[12]\d{9}(\d{3})?\b`)
	date   = regexp.MustCompile(`\w{3} \w{3} [ \d]\d \d\d:\d\d:\d\d \d{4}`)
	mac    = regexp.MustCompile(`virtio=BC:24:11(:[0-9A-F]{2}){3}`)
)

// mask replaces what differs between two runs in a response.
func mask(n *demotest.Node, text string) string {
	text = uptime.ReplaceAllString(text, "$1")
	text = varying.ReplaceAllString(n.Mask(text), `"$1$3$4":N`)
	text = mac.ReplaceAllLiteralString(date.ReplaceAllString(text, "DATE"), "virtio=$MAC")
	return number.ReplaceAllStringFunc(text, func(digits string) string {
		value, _ := strconv.ParseInt(digits, 10, 64)
		if seconds, _ := strconv.ParseInt(digits[:10], 10, 64); seconds < time.Now().Unix()-7*86400 ||
			value%(1<<20) == 0 {
			return digits // a fixed time, or a size
		}
		return "TIME"
	})
}

// transcript compares the responses to lines with a file in testdata. Each is followed by the results of the tasks that
// its request has started, and the file ends with the node's recorded calls. $UUID and $DIGEST stand for the last such
// value in a response, and $DIR for the node's directory; replace has further pairs of a placeholder and its value.
func transcript(t *testing.T, name string, n *demotest.Node, lines string, replace ...string) {
	t.Helper()
	srv, known, values := serve(t, n), map[string]bool{}, map[string]string{"$DIR": n.Dir}
	for i := 0; i < len(replace); i += 2 {
		values[replace[i]] = replace[i+1]
	}
	newTask := func() (model.Task, bool) {
		for _, listed := range slices.Backward(testutil.Value(n.Backend.Tasks.ListTasks(t.Context()))(t)) {
			if !known[listed.UPID] {
				known[listed.UPID] = true
				return listed, true
			}
		}
		return model.Task{}, false
	}
	for _, found := newTask(); found; _, found = newTask() { // those of the set-up
	}
	var got strings.Builder
	for line := range strings.Lines(strings.TrimSpace(lines) + "\n") {
		sent := strings.TrimSpace(line)
		for placeholder, value := range values {
			sent = strings.ReplaceAll(sent, placeholder, value)
		}
		_, response, _ := strings.Cut(exchange(t, srv, sent), "\n")
		for placeholder, pattern := range last {
			values[placeholder] = cmp.Or(pattern.FindString(response), values[placeholder])
		}
		if upid, cancels := strings.CutPrefix(sent, "DELETE /nodes/n1/tasks/"); cancels {
			_ = n.Run(upid, nil) // the transcript shows how it has ended
		}
		for task, found := newTask(); found; task, found = newTask() {
			if task.Type == "nodereboot" || task.Type == "nodeshutdown" { // the node stays up
				continue
			}
			_ = n.Run(task.UPID, nil)
			task = testutil.Value(n.Backend.Tasks.Task(t.Context(), task.UPID))(t)
			response += fmt.Sprintf("= task %s: %s\n", task.Type, task.ExitStatus)
		}
		n.SettleMembers()
		got.WriteString("> " + strings.TrimLeft(line, "\t") + mask(n, response))
	}
	for _, c := range n.Calls() {
		got.WriteString("= " + mask(n, c) + "\n")
	}
	text := got.String()
	for i := 0; i < len(replace); i += 2 {
		text = strings.ReplaceAll(text, replace[i+1], replace[i])
	}
	golden.Check(t, "testdata/"+name+".golden", text)
}

// startTask returns the ID of a task that has ended with result.
func startTask(t *testing.T, n *demotest.Node, user, typ string, id model.VMID, result error) string {
	upid := testutil.Value(n.Agent.Tasks.Start(api.WithUser(t.Context(), user), typ, id.String(),
		func(context.Context, *task.Task) error { return result }))(t)
	_ = n.Run(upid, nil) // it returns result
	return upid
}

// startEndlessTask returns the ID of a migration of guest 100 that runs until it is cancelled.
func startEndlessTask(t *testing.T, n *demotest.Node, user string) string {
	return testutil.Value(n.Agent.Tasks.Start(api.WithUser(t.Context(), user), "qmigrate", "100",
		func(ctx context.Context, _ *task.Task) error { <-ctx.Done(); return ctx.Err() }))(t)
}

// nodeWithUsers is [newAuthServer] on a node that applies the changes to guests.
func nodeWithUsers(t *testing.T, lines string) (*httptest.Server, *demotest.Node) {
	t.Helper()
	srv, n, _ := newAuthServer(t, lines)
	n.PlanOnly = false
	return srv, n
}
