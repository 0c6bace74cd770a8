package audit

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	core "sauh.dev/sauh/internal/core/audit"
)

const (
	// bundleLogLines is the number of the newest lines of each service's log in a bundle.
	bundleLogLines = 5000
	// bundleEntries is the number of the newest entries of the audit trail in a bundle.
	bundleEntries = 2000
)

const readme = `Support bundle of cluster %s, collected by node %s at %s.

cluster/  status, findings of the doctor, HA, replication and the audit trail
config/   the settings in the configuration files; this is not a backup
nodes/    each node's versions, system report, recent logs and tasks

Secrets and free text are replaced with ` + core.Hidden + `. Names and addresses of nodes, guests and users remain.
`

// collection is the content of a bundle. Its methods are safe for concurrent use.
type collection struct {
	send  rest.Sender
	scrub func(string) string
	wg    sync.WaitGroup

	mu      sync.Mutex
	files   map[string]string // guarded by mu
	missing []string          // guarded by mu
}

// bundle collects only the responses that are listed here, through the public API, which nodes of an earlier release
// serve too. A part that fails is reported, so that a broken cluster still has a bundle.
func (h *Handler) bundle(ctx context.Context, c *rest.Call) (any, error) {
	status, err := h.cluster.Status(ctx)
	if err != nil {
		return nil, err
	}
	send, err := c.Sender()
	if err != nil {
		return nil, err
	}
	config, scrub := h.trail.Configuration()
	b := &collection{send: send, scrub: scrub, files: map[string]string{}, missing: []string{}}
	for name, text := range config {
		b.add("config/"+name, scrub(text))
	}
	paths := []string{
		"/sauh/cluster/status", "/sauh/doctor", "/sauh/ha/status", "/sauh/replication", "/sauh/failovers",
		"/cluster/resources",
	}
	if _, hasCeph := config["ceph.conf"]; hasCeph {
		paths = append(paths, "/sauh/ceph/health")
	}
	for _, path := range paths {
		name := strings.TrimPrefix(strings.TrimPrefix(path, "/sauh"), "/cluster")[1:]
		b.fetch(ctx, "cluster/"+strings.ReplaceAll(name, "/", "-")+".json", path, nil)
	}
	b.fetch(ctx, "cluster/audit.json", "/sauh/audit", url.Values{"limit": {strconv.Itoa(bundleEntries)}})
	for _, n := range status.Nodes {
		b.addTasks(ctx, n.Name, h.tasks.Of(n.Name))
		if status.Quorate && !n.Online && n.Name != status.Local { // without quorum, it may still respond
			b.fail("nodes/"+n.Name, "the node is offline")
			continue
		}
		b.fetchNode(ctx, n.Name)
	}
	b.wg.Wait()

	now := time.Now().UTC().Truncate(time.Second) // tar would round it into the future
	slices.Sort(b.missing)
	b.files["README.txt"] = fmt.Sprintf(readme, status.Name, status.Local, now.Format(time.RFC3339))
	if len(b.missing) > 0 {
		b.files["README.txt"] += "\nMissing:\n" + strings.Join(b.missing, "\n") + "\n"
	}
	dir := "sauh-support-" + status.Name + "-" + now.Format("20060102T150405Z")
	data, err := archive(dir, b.files, now)
	return core.Bundle{Filename: dir + ".tar.gz", Data: data, Missing: b.missing}, err
}

func (b *collection) add(name, text string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.files[name] = text
}

func (b *collection) fail(name, reason string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.missing = append(b.missing, name+": "+b.scrub(reason))
}

func (b *collection) fetchNode(ctx context.Context, node string) {
	dir := "nodes/" + node + "/"
	b.fetch(ctx, dir+"info.json", "/sauh/"+dir+"info", nil)
	b.fetch(ctx, dir+"report.txt", "/"+dir+"report", nil)
	for _, service := range []string{"sauh-agent", "sauh-guard"} {
		b.fetch(ctx, dir+service+".log", "/"+dir+"journal",
			url.Values{"service": {service}, "lastentries": {strconv.Itoa(bundleLogLines)}})
	}
}

// fetch adds the response to a request in the background. The file's extension selects its format.
func (b *collection) fetch(ctx context.Context, name, path string, params url.Values) {
	b.wg.Go(func() {
		text, err := b.read(ctx, name, path, params)
		if err != nil {
			b.fail(name, rest.Explain(err))
			return
		}
		b.add(name, text+"\n")
	})
}

func (b *collection) read(ctx context.Context, name, path string, params url.Values) (text string, err error) {
	switch {
	case strings.HasSuffix(name, ".txt"):
		err = b.send(ctx, http.MethodGet, path, params, &text)
		return b.scrub(text), err
	case strings.HasSuffix(name, ".log"):
		var lines []string
		if err = b.send(ctx, http.MethodGet, path, params, &lines); len(lines) >= 2 {
			lines = lines[1 : len(lines)-1] // without the cursors
		}
		return b.scrub(strings.Join(lines, "\n")), err
	}
	var value any
	if err := b.send(ctx, http.MethodGet, path, params, &value); err != nil {
		return "", err
	}
	data, err := json.MarshalIndent(b.scrubJSON(value), "", "  ")
	return string(data), err
}

// scrubJSON scrubs each string by itself, which keeps the JSON valid, and hides the free text of users.
func (b *collection) scrubJSON(value any) any {
	switch v := value.(type) {
	case string:
		return b.scrub(v)
	case []any:
		for i := range v {
			v[i] = b.scrubJSON(v[i])
		}
	case map[string]any:
		for key := range v {
			if v[key] = b.scrubJSON(v[key]); slices.Contains([]string{"comment", "description", "notes"}, key) {
				v[key] = core.Hidden
			}
		}
	}
	return value
}

// addTasks adds the copies of a node's task logs, oldest first.
func (b *collection) addTasks(ctx context.Context, node string, copies api.Tasks) {
	var text strings.Builder
	tasks, _ := copies.ListTasks(ctx) // copies are in memory
	for _, t := range slices.Backward(tasks) {
		fmt.Fprintf(&text, "# %s\n", t.UPID)
		lines, _, _ := copies.TaskLog(ctx, t.UPID, 0, 0) // a copy that has just been trimmed has none
		for _, l := range lines {
			text.WriteString(l.T + "\n")
		}
	}
	b.add("nodes/"+node+"/tasks.log", b.scrub(text.String()))
}

func archive(dir string, files map[string]string, now time.Time) ([]byte, error) {
	var data bytes.Buffer
	compressor := gzip.NewWriter(&data)
	w := tar.NewWriter(compressor)
	for _, name := range slices.Sorted(maps.Keys(files)) {
		err := w.WriteHeader(&tar.Header{
			Name: dir + "/" + name, Mode: 0o600, Size: int64(len(files[name])), ModTime: now,
		})
		if err == nil {
			_, err = w.Write([]byte(files[name]))
		}
		if err != nil {
			return nil, fmt.Errorf("add %s to the support bundle: %w", name, err)
		}
	}
	err := errors.Join(w.Close(), compressor.Close())
	return data.Bytes(), err
}
