package qmp_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/testutil/golden"
	"sauh.dev/sauh/internal/vm/qmp"
	"sauh.dev/sauh/internal/vm/qmp/qmptest"
)

func fake(t *testing.T) *qmptest.QEMU {
	t.Helper()
	r := qmptest.NewCluster()
	t.Cleanup(r.Close)
	return r.Start("vm")
}

func dial(t *testing.T, q *qmptest.QEMU) *qmp.Conn {
	t.Helper()
	c, err := q.Dial(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return c
}

func TestDialGreetsAndNegotiatesOverASocket(t *testing.T) {
	q := fake(t)
	path := filepath.Join(t.TempDir(), "qmp")
	if err := q.Listen(t.Context(), path); err != nil {
		t.Fatal(err)
	}
	c, err := qmp.Dial(t.Context(), path)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if got := c.Version(); got.String() != "10.0.2" || !got.AtLeast(10, 0) || got.AtLeast(10, 1) {
		t.Errorf("version %s", got)
	}
	if diff := cmp.Diff([]string{"qmp_capabilities"}, q.Commands()); diff != "" {
		t.Error(diff)
	}
}

func TestDialStopsWhenContextEnds(t *testing.T) {
	path := filepath.Join(t.TempDir(), "qmp")
	l, err := net.Listen("unix", path)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if _, err := qmp.Dial(ctx, path); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("a QEMU that sends no greeting: %v", err)
	}
	if _, err := qmp.Dial(t.Context(), path+".none"); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("no socket: %v", err)
	}
}

func TestErrorResponseKeepsItsClass(t *testing.T) {
	c := dial(t, fake(t))
	err := c.Execute(t.Context(), "no-such-thing", nil, nil)
	var e *qmp.Error
	if !errors.As(err, &e) || e.Class != "CommandNotFound" || !strings.Contains(err.Error(), "no-such-thing") {
		t.Errorf("got %v", err)
	}
	if err := c.Execute(t.Context(), "query-status", nil, nil); err != nil {
		t.Errorf("after a refusal: %v", err)
	}
}

func TestOutOfOrderResponsesMatchTheirCommands(t *testing.T) {
	ours, theirs := net.Pipe()
	go func() { // a QEMU that responds to twenty commands, in reverse order in groups of four
		enc, dec := json.NewEncoder(theirs), json.NewDecoder(theirs)
		_ = enc.Encode(map[string]any{"QMP": map[string]any{}})
		var ids []int
		for range 21 {
			var cmd struct {
				ID        int `json:"id"`
				Arguments struct{ N int }
			}
			_ = dec.Decode(&cmd)
			if cmd.Arguments.N == 0 {
				_ = enc.Encode(map[string]any{"return": struct{}{}, "id": cmd.ID})
				continue
			}
			if ids = append(ids, cmd.ID<<16|cmd.Arguments.N); len(ids) < 4 {
				continue
			}
			for _, id := range slices.Backward(ids) {
				_ = enc.Encode(map[string]any{"return": id & 0xffff, "id": id >> 16})
			}
			ids = nil
		}
	}()
	c, err := qmp.NewConn(t.Context(), ours)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	var wg sync.WaitGroup
	for n := 1; n <= 20; n++ {
		wg.Go(func() {
			var got int
			if err := c.Execute(t.Context(), "echo", map[string]int{"N": n}, &got); err != nil || got != n {
				t.Errorf("%d came back as %d, %v", n, got, err)
			}
		})
	}
	wg.Wait()
}

func TestCancellationLeavesConnectionUsable(t *testing.T) {
	q := fake(t)
	release := make(chan struct{})
	q.Handle("slow", func(json.RawMessage) (any, error) { <-release; return nil, nil })
	c := dial(t, q)
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
	defer cancel()
	if err := c.Execute(ctx, "slow", nil, nil); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("got %v", err)
	}
	close(release)
	var s struct{ Status string }
	if err := c.Execute(t.Context(), "query-status", nil, &s); err != nil || s.Status != "running" {
		t.Errorf("afterwards: %q, %v", s.Status, err)
	}
}

// An out-of-band command gets through while QEMU is blocked in one command and many others are queued.
func TestOutOfBandCommandBypassesQueue(t *testing.T) {
	ours, theirs := net.Pipe()
	go func() {
		enc, dec := json.NewEncoder(theirs), json.NewDecoder(theirs)
		_ = enc.Encode(json.RawMessage(`{"QMP":{"capabilities":["oob"]}}`))
		for waiting := 0; waiting < 8; { // at eight, QEMU would stop reading
			var cmd struct {
				ID      int    `json:"id"`
				Execute string `json:"execute"`
				Now     string `json:"exec-oob"`
			}
			if dec.Decode(&cmd) != nil {
				return
			}
			if cmd.Execute == "qmp_capabilities" || cmd.Now == "yank" {
				_ = enc.Encode(map[string]any{"return": struct{}{}, "id": cmd.ID})
			} else {
				waiting++
			}
		}
	}()
	c, err := qmp.NewConn(t.Context(), ours)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	for range 20 {
		ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		if err := c.Execute(ctx, "query-status", nil, nil); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("got %v", err)
		}
		cancel()
	}
	if err := c.ExecuteOOB(t.Context(), "yank", nil, nil); err != nil {
		t.Error(err)
	}
}

func TestSlowSubscriberLosesNoEvent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := qmptest.NewCluster()
		defer r.Close()
		q := r.Start("vm")
		c, err := q.Dial(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		slow, gone := c.Subscribe(ctx), c.Subscribe(ctx)
		_ = gone // never read
		const n = 10000
		for i := range n {
			q.Event("MIGRATION", map[string]int{"n": i})
		}
		synctest.Wait()
		// The reader is not blocked: commands still complete.
		if err := c.Execute(ctx, "query-status", nil, nil); err != nil {
			t.Fatal(err)
		}
		q.Die()
		i := 0
		for ev := range slow {
			if want := fmt.Sprintf(`{"n":%d}`, i); string(ev.Data) != want || ev.Name != "MIGRATION" {
				t.Fatalf("event %d: %s %s", i, ev.Name, ev.Data)
			}
			i++
		}
		if i != n {
			t.Errorf("%d of %d events, also after the end of the connection", i, n)
		}
		cancel()
		_ = c.Close()
	})
}

func TestMessageSizeIsBounded(t *testing.T) {
	here, there := net.Pipe()
	defer there.Close()
	go func() {
		_, err := io.WriteString(there, `{"QMP":{"version":"`)
		for more := bytes.Repeat([]byte("x"), 64<<10); err == nil; _, err = there.Write(more) {
		}
	}()
	if _, err := qmp.NewConn(t.Context(), here); !errors.Is(err, qmp.ErrClosed) ||
		!strings.Contains(err.Error(), "larger than 4 MiB") {
		t.Errorf("got %v", err)
	}
}

func TestEventBacklogIsBounded(t *testing.T) {
	r := qmptest.NewCluster()
	defer r.Close()
	q := r.Start("vm")
	c, err := q.Dial(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	_ = c.Subscribe(t.Context()) // never read
	flood := strings.Repeat("x", 512<<10)
	for range 10 {
		q.Event("FLOOD", flood)
	}
	select {
	case <-c.Done():
	case <-time.After(time.Minute):
		t.Error("the connection is still open")
	}
}

func TestQEMUExitEndsCommandsAndSubscriptions(t *testing.T) {
	q := fake(t)
	q.Handle("hang", func(json.RawMessage) (any, error) { q.Die(); return nil, nil })
	c := dial(t, q)
	events := c.Subscribe(t.Context())
	if err := c.Execute(t.Context(), "hang", nil, nil); !errors.Is(err, qmp.ErrClosed) {
		t.Errorf("in flight: %v", err)
	}
	<-c.Done()
	if err := c.Execute(t.Context(), "query-status", nil, nil); !errors.Is(err, qmp.ErrClosed) {
		t.Errorf("afterwards: %v", err)
	}
	if !errors.Is(c.Err(), qmp.ErrClosed) || !errors.Is(c.Err(), io.EOF) {
		t.Errorf("the reason: %v", c.Err())
	}
	if _, open := <-events; open {
		t.Error("the subscription is still open")
	}
}

func TestCloseIsIdempotentAndEndsSubscriptions(t *testing.T) {
	c := dial(t, fake(t))
	before := c.Subscribe(t.Context())
	for range 2 {
		if err := c.Close(); err != nil {
			t.Error(err)
		}
	}
	for _, ch := range []<-chan qmp.Event{before, c.Subscribe(t.Context())} {
		if _, open := <-ch; open {
			t.Error("a subscription is still open")
		}
	}
}

func TestProtocolErrorClosesConnection(t *testing.T) {
	for name, lines := range map[string]string{
		"not JSON":                      "SSH-2.0-OpenSSH_9.2\r\n",
		"an error without a command ID": `{"QMP":{}}{"error":{"class":"GenericError","desc":"JSON parse error"}}`,
		"two greetings":                 `{"QMP":{}}{"QMP":{}}`,
		"an unknown message":            `{"QMP":{}}{"hello":1}`,
		"a truncated message":           `{"QMP":{"ver`,
	} {
		t.Run(name, func(t *testing.T) {
			_, err := qmp.NewConn(t.Context(), replay([]byte(lines), func() int { return 7 }))
			if !errors.Is(err, qmp.ErrClosed) {
				t.Errorf("got %v", err)
			}
		})
	}
}

// stream replays QEMU's recorded output in pieces, and never sends a response before its command.
type stream struct {
	mu     sync.Mutex
	cond   *sync.Cond
	data   []byte
	gates  []gate // the number of commands required before each offset
	read   int
	got    int
	size   func() int
	closed bool
	wrote  bytes.Buffer
}

type gate struct{ offset, commands int }

func replay(data []byte, size func() int) *stream {
	s := &stream{data: data, size: size}
	s.cond = sync.NewCond(&s.mu)
	return s
}

func (s *stream) Read(p []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var limit int
	for {
		limit = len(s.data)
		for _, g := range s.gates {
			if g.commands > s.got {
				limit = g.offset
				break
			}
		}
		if s.read < limit || limit == len(s.data) || s.closed {
			break
		}
		s.cond.Wait()
	}
	if s.closed || s.read == len(s.data) {
		return 0, io.EOF
	}
	n := copy(p, s.data[s.read:min(s.read+s.size(), limit)])
	s.read += n
	return n, nil
}

func (s *stream) Write(p []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.got += bytes.Count(p, []byte("\n"))
	s.cond.Broadcast()
	return s.wrote.Write(p)
}

func (s *stream) Close() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closed = true
	s.cond.Broadcast()
	return nil
}

const session = "testdata/session.txt"

// record records a 500-line session with the fake: commands, errors, events and a migration.
func record(t *testing.T) {
	t.Helper()
	var b bytes.Buffer
	synctest.Test(t, func(t *testing.T) {
		r := qmptest.NewCluster()
		r.SetTiming(qmptest.Timing{Round: 20 * time.Millisecond, Rounds: 10, Slack: time.Millisecond})
		defer r.Close()
		a, in := r.Start("a"), r.StartIncoming("b")
		a.Record(&b)
		ca, err := a.Dial(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		defer ca.Close()
		cb, err := in.Dial(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		defer cb.Close()
		do := func(c *qmp.Conn, command, args string) {
			_ = c.Execute(t.Context(), command, json.RawMessage(args), nil) // errors are part of the session
			synctest.Wait()
		}
		addr := `{"channels":[{"channel-type":"main","addr":{"transport":"socket","type":"inet","host":"127.0.0.1",` +
			`"port":"40001"}}]}`
		do(ca, "migrate-set-capabilities", `{"capabilities":[{"capability":"events","state":true}]}`)
		for i := range 75 {
			do(ca, "query-status", `{}`)
			do(ca, "device_add", fmt.Sprintf(`{"driver":"ünbekannt \"%d\"","id":"x\\y"}`, i))
			a.Event("BLOCK_IO_ERROR", map[string]any{
				"device": fmt.Sprintf("virtio%d", i), "reason": "Kein Platz: \u2028 \"voll\"",
			})
		}
		do(cb, "migrate-incoming", addr)
		do(ca, "migrate", addr)
		for range 30 {
			do(ca, "query-migrate", `{}`)
			time.Sleep(10 * time.Millisecond)
		}
		for strings.Count(b.String(), "\n") < 500 {
			do(ca, "query-version", `{}`)
		}
		r.SetHook(nil)
	})
	lines := strings.SplitAfterN(b.String(), "\n", 501)
	if err := os.WriteFile(session, []byte(strings.Join(lines[:500], "")), 0o600); err != nil {
		t.Fatal(err)
	}
}

// parse replays the session to a Conn and returns everything that it decoded.
func parse(t *testing.T, recorded string, size func() int) (transcript []string) {
	t.Helper()
	var data []byte
	var gates []gate
	type command struct {
		Execute   string
		Arguments json.RawMessage
	}
	var commands []command
	for l := range strings.Lines(recorded) {
		if rest, ok := strings.CutPrefix(l, "< "); ok {
			data = append(data, rest...)
			continue
		}
		var c command
		if err := json.Unmarshal([]byte(strings.TrimPrefix(l, "> ")), &c); err != nil {
			t.Fatal(err)
		}
		gates = append(gates, gate{len(data), len(gates) + 1})
		if c.Execute != "qmp_capabilities" {
			commands = append(commands, c)
		}
	}
	// The end of the stream waits for one more command, which is never sent.
	gates = append(gates, gate{len(data), len(gates) + 1})
	data = append(data, ' ')
	s := replay(data, size)
	s.gates = gates
	c, err := qmp.NewConn(t.Context(), s)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	events := c.Subscribe(t.Context())
	for _, cmd := range commands {
		var out json.RawMessage
		err := c.Execute(t.Context(), cmd.Execute, cmd.Arguments, &out)
		transcript = append(transcript, fmt.Sprintf("%s → %s %v", cmd.Execute, out, err))
	}
	for range strings.Count(recorded, `"event":`) {
		ev := <-events
		transcript = append(transcript,
			fmt.Sprintf("%s %s %s", ev.Name, ev.Data, ev.Time.UTC().Format(time.RFC3339Nano)))
	}
	return append(transcript, s.wrote.String())
}

func TestARecordedSessionParsesTheSameHoweverItIsSplit(t *testing.T) {
	if golden.Updating() {
		record(t)
	}
	b, err := os.ReadFile(session)
	if err != nil {
		t.Fatal(err)
	}
	recorded := string(b)
	if n := strings.Count(recorded, "\n"); n != 500 {
		t.Fatalf("the session has %d lines", n)
	}
	rnd := rand.New(rand.NewPCG(1, 2))
	for name, c := range map[string]struct {
		size    func() int
		longest int // bytes in the longest message; 64 KiB is a common limit of line readers
	}{
		"bytes":  {func() int { return 1 }, 70 << 10},
		"lines":  {func() int { return 80 }, 70 << 10},
		"random": {func() int { return 1 + rnd.IntN(5000) }, 1 << 20},
	} {
		t.Run(name, func(t *testing.T) {
			// In the middle of the session, a long message and the command that asked for it.
			const word = "Größe\n"
			big, err := json.Marshal(map[string]any{"id": 900001, "return": strings.Repeat(word, c.longest/len(word))})
			if err != nil {
				t.Fatal(err)
			}
			recorded := renumber(t, recorded, big)
			whole := parse(t, recorded, func() int { return 1 << 30 })
			if n := len(whole); n < 290 {
				t.Fatalf("only %d messages decoded", n)
			}
			if diff := cmp.Diff(whole, parse(t, recorded, c.size)); diff != "" {
				t.Error(diff)
			}
		})
	}
}

// renumber inserts the big response in the middle of the session and renumbers the IDs.
func renumber(t *testing.T, recorded string, big []byte) string {
	t.Helper()
	lines := strings.SplitAfter(recorded, "\n")
	half := 0
	for i, l := range lines {
		if i > len(lines)/2 && strings.HasPrefix(l, "> ") {
			half = i
			break
		}
	}
	lines = append(lines[:half:half], append([]string{
		`> {"execute":"query-qmp-schema","id":900001}` + "\n", "< " + string(big) + "\n",
	}, lines[half:]...)...)
	next, ids := 0, map[float64]int{}
	for i, l := range lines {
		if l == "" {
			continue
		}
		var m map[string]any
		if err := json.Unmarshal([]byte(l[2:]), &m); err != nil {
			t.Fatalf("line %d: %v", i+1, err)
		}
		id, ok := m["id"].(float64)
		if !ok {
			continue
		}
		if l[0] == '>' {
			next++
			ids[id] = next
		}
		m["id"] = ids[id]
		b, err := json.Marshal(m)
		if err != nil {
			t.Fatal(err)
		}
		lines[i] = l[:2] + string(b) + "\n"
	}
	return strings.Join(lines, "")
}

func TestSingleByteWritesAreParsed(t *testing.T) {
	q := fake(t)
	q.Split()
	c := dial(t, q)
	for range 20 {
		if err := c.Execute(t.Context(), "query-migrate", nil, nil); err != nil {
			t.Fatal(err)
		}
	}
}

// receivedCommand is a command as QEMU reads it.
type receivedCommand struct {
	Execute string `json:"execute"`
	ID      uint64 `json:"id"`
}

// slowQEMU listens at path, passes on the commands it receives, and responds only when answer is called.
func slowQEMU(t *testing.T, path string) (commands <-chan receivedCommand, answer func(receivedCommand)) {
	t.Helper()
	l, err := net.Listen("unix", path)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() })
	all, conns := make(chan receivedCommand, 10), make(chan net.Conn, 1)
	go func() {
		conn, err := l.Accept()
		if err != nil {
			return
		}
		defer conn.Close()
		conns <- conn
		_, _ = io.WriteString(conn,
			`{"QMP": {"version": {"qemu": {"major": 10, "minor": 0, "micro": 2}}, "capabilities": []}}`)
		for in := json.NewDecoder(conn); ; {
			var c receivedCommand
			if in.Decode(&c) != nil {
				return
			}
			if c.Execute == "qmp_capabilities" {
				_, _ = fmt.Fprintf(conn, `{"return": {}, "id": %d}`, c.ID)
				continue
			}
			all <- c
		}
	}()
	return all, func(c receivedCommand) {
		conn := <-conns
		_, _ = fmt.Fprintf(conn, `{"return": {}, "id": %d}`, c.ID)
		conns <- conn
	}
}

func TestSecondFileWaitsForResponseToAbandonedFirst(t *testing.T) {
	path := filepath.Join(t.TempDir(), "qmp")
	commands, answer := slowQEMU(t, path)
	c, err := qmp.Dial(t.Context(), path)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	next := func(want string) receivedCommand {
		t.Helper()
		got := <-commands
		if got.Execute != want {
			t.Fatalf("QEMU was given %s, want %s", got.Execute, want)
		}
		return got
	}
	give := func(ctx context.Context, f *os.File, command string) <-chan error {
		done := make(chan error, 1)
		go func() { done <- c.ExecuteWith(ctx, f, command, nil, nil) }()
		return done
	}
	file, err := os.Open(os.DevNull)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()

	ctx, cancel := context.WithCancel(t.Context())
	gone := give(ctx, file, "add-fd")
	first := next("add-fd")
	cancel()
	<-gone
	short, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	if err := <-give(short, file, "getfd"); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("a second file: %v", err)
	}
	other := give(t.Context(), nil, "query-status")
	answer(next("query-status")) // a command without a file does not wait
	answer(first)
	second := give(t.Context(), file, "getfd")
	answer(next("getfd"))
	if err := errors.Join(<-other, <-second); err != nil {
		t.Error(err)
	}
}
