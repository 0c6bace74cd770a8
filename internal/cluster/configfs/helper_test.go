package configfs

import (
	"context"
	"iter"
	"log/slog"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

const shortTimeout = 500 * time.Millisecond

// memory is a fake configuration store whose changes are visible at once, and a Changer that refuses content with the
// word "bad".
type memory struct {
	mu       sync.Mutex
	revision int64
	keys     map[string]store.KV
	quorum   bool
	renamed  []string
	journal  *Journal
	puts     int
}

// memorySnapshot is the content of the fake store at one revision.
type memorySnapshot struct {
	keys     map[string]store.KV
	revision int64
}

func (m memorySnapshot) Get(key string) (store.KV, bool) { kv, ok := m.keys[key]; return kv, ok }
func (m memorySnapshot) Revision() int64                 { return m.revision }
func (m memorySnapshot) All(prefix string) iter.Seq[store.KV] {
	return func(yield func(store.KV) bool) {
		for _, key := range slices.Sorted(maps.Keys(m.keys)) {
			if strings.HasPrefix(key, prefix) && !yield(m.keys[key]) {
				return
			}
		}
	}
}

func (m *memory) snapshot() Snapshot {
	m.mu.Lock()
	defer m.mu.Unlock()
	return memorySnapshot{maps.Clone(m.keys), m.revision}
}

// set writes a key as another node would.
func (m *memory) set(key, value string) int64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.change(store.Event{Key: key, Value: []byte(value)})
}

func (m *memory) change(e store.Event) int64 {
	m.revision++
	e.ModRevision, e.CreateRevision = m.revision, m.revision
	if old, ok := m.keys[e.Key]; ok {
		e.CreateRevision = old.CreateRevision
	}
	m.journal.Observe(time.Now(), []store.Event{e, {Key: model.AppliedPrefix + "n1/1", ModRevision: m.revision}})
	if delete(m.keys, e.Key); !e.Deleted {
		m.keys[e.Key] = e.KV
	}
	return m.revision
}

// changes returns the number of puts, and the renamed files.
func (m *memory) changes() (puts int, renamed []string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.puts, slices.Clone(m.renamed)
}

func (m *memory) Put(_ context.Context, path string, data []byte, ifRevision int64) (int64, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.puts++
	key := model.ConfigPrefix + path
	switch {
	case !m.quorum:
		return 0, model.Errorf(model.ErrNoQuorum, "no quorum")
	case strings.Contains(string(data), "bad"):
		return 0, &model.InvalidError{Param: "word", Line: 1, Msg: "it is bad"}
	case ifRevision != Any && m.keys[key].ModRevision != ifRevision:
		return 0, model.Errorf(model.ErrConflict, "someone else changed it")
	}
	return m.change(store.Event{Key: key, Value: data}), nil
}

func (m *memory) Delete(_ context.Context, path string, ifRevision int64) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	key := model.ConfigPrefix + path
	if strings.Contains(string(m.keys[key].Value), "used") {
		return model.Errorf(model.ErrBusy, "it is in use")
	}
	if ifRevision != Any && m.keys[key].ModRevision != ifRevision {
		return model.Errorf(model.ErrConflict, "someone else changed it")
	}
	m.change(store.Event{Key: key, Deleted: true})
	return nil
}

func (m *memory) Rename(_ context.Context, from, to string) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if strings.HasSuffix(from, ".cfg") {
		return ErrMustCopy
	}
	m.renamed = append(m.renamed, from+" "+to)
	kv := m.keys[model.ConfigPrefix+from]
	m.change(store.Event{Key: model.ConfigPrefix + to, Value: kv.Value})
	m.change(store.Event{KV: kv, Deleted: true})
	return nil
}

// fixture is a mounted configuration of a cluster with the nodes n1 and n2.
type fixture struct {
	t testing.TB
	*memory
	dir    string
	config Config
}

func newFixture(t testing.TB, unmounter ...string) *fixture {
	t.Helper()
	if !testutil.Privileged() {
		t.Skip("mounting needs root")
	}
	if f, err := os.OpenFile("/dev/fuse", os.O_RDWR, 0); err != nil {
		t.Skip("no FUSE here:", err)
	} else {
		f.Close()
	}
	p := &fixture{
		t: t, dir: filepath.Join(t.TempDir(), "cluster"),
		memory: &memory{keys: map[string]store.KV{}, quorum: true, journal: NewJournal(time.Now())},
	}
	p.set("node/n1", `{"name":"n1","id":1,"mgmt":"10.0.0.1"}`)
	p.set("node/n2", `{"name":"n2","id":2,"mgmt":"10.0.0.2"}`)
	p.config = Config{
		Node: "n1", Cluster: "test", Local: filepath.Join(t.TempDir(), "local"), Snapshot: p.snapshot,
		Changer: p.memory, Journal: p.journal,
		Quorate: func() bool { p.mu.Lock(); defer p.mu.Unlock(); return p.quorum },
		Online:  func(node string) bool { return node == "n1" }, Log: slog.New(slog.NewTextHandler(t.Output(), nil)),
	}
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() { Serve(ctx, p.dir, unmounter, p.config) })
	t.Cleanup(func() { cancel(); wg.Wait() })
	testutil.Eventually(p.t, "it is mounted", func() bool { _, err := p.try("test -e .version"); return err == nil })
	return p
}

// try runs a shell command in the mount. Only children access the files, because this process serves them.
func (p *fixture) try(line string) (string, error) {
	p.t.Helper()
	ctx, cancel := context.WithTimeout(p.t.Context(), time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, "sh", "-c", `cd "$0" && `+line, p.dir)
	cmd.Env = append(os.Environ(), "HOME="+p.config.Local, "LC_ALL=C")
	out, err := cmd.CombinedOutput()
	return string(out), err
}

func (p *fixture) sh(line string) string {
	p.t.Helper()
	out, err := p.try(line)
	if err != nil {
		p.t.Fatalf("%s: %v\n%s", line, err, out)
	}
	return out
}

func (p *fixture) refused(line, want string) {
	p.t.Helper()
	if out, err := p.try(line); err == nil || !strings.Contains(out, want) {
		p.t.Errorf("%s: %v, want %q in\n%s", line, err, want, out)
	}
}

// get returns a file's content in the store, or "none".
func (p *fixture) get(path string) string {
	kv, ok := p.snapshot().Get(model.ConfigPrefix + path)
	if !ok {
		return "none"
	}
	return string(kv.Value)
}

func (p *fixture) want(path, want string) {
	p.t.Helper()
	if got := p.get(path); got != want {
		p.t.Errorf("%s is %q, want %q", path, got, want)
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
