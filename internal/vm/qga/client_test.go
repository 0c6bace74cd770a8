package qga_test

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"math/rand/v2"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qga"
	"sauh.dev/sauh/internal/vm/qga/qgatest"
)

// withFakeAgent runs f on simulated time with a fake guest agent.
func withFakeAgent(t *testing.T, f func(t *testing.T, a *qgatest.Agent, c *qga.Client)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		a := qgatest.Start()
		defer a.Close()
		f(t, a, a.Client())
	})
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestHealthyAgentResponds(t *testing.T) {
	withFakeAgent(t, func(t *testing.T, a *qgatest.Agent, c *qga.Client) {
		must(t, c.Ping(t.Context()))
		info, err := c.Info(t.Context())
		if err != nil || info.Version != "fake" || !supports(info, "guest-ping") || supports(info, "guest-fly") {
			t.Errorf("%+v %v", info, err)
		}
		if diff := cmp.Diff([]string{"guest-ping"}, a.Commands()); diff != "" {
			t.Error(diff)
		}
	})
}

func TestClientWorksOverUnixSocket(t *testing.T) {
	a := qgatest.Start()
	defer a.Close()
	path := filepath.Join(t.TempDir(), "qga")
	c := qga.Open(path)
	if err := c.Ping(t.Context()); !errors.Is(err, model.ErrNotFound) {
		t.Errorf("no port: %v", err)
	}
	must(t, a.Listen(t.Context(), path))
	must(t, c.Ping(t.Context()))
}

func TestUnresponsiveAgentFailsAtDeadline(t *testing.T) {
	withFakeAgent(t, func(t *testing.T, a *qgatest.Agent, c *qga.Client) {
		a.SetUnresponsive(true)
		for want, ctx := range map[time.Duration]func() (context.Context, context.CancelFunc){
			qga.DefaultTimeout: func() (context.Context, context.CancelFunc) { return t.Context(), func() {} },
			time.Second: func() (context.Context, context.CancelFunc) {
				return context.WithTimeout(t.Context(), time.Second)
			},
		} {
			start := time.Now()
			ctx, cancel := ctx()
			err := c.Ping(ctx)
			cancel()
			if took := time.Since(start); took != want || !errors.Is(err, qga.ErrUnresponsive) ||
				!errors.Is(err, model.ErrUnavailable) {
				t.Errorf("%v after %s, want %s", err, took, want)
			}
		}
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(time.Second, cancel)
		if err := c.Ping(ctx); !errors.Is(err, context.Canceled) || errors.Is(err, qga.ErrUnresponsive) {
			t.Errorf("a cancelled caller: %v", err)
		}
	})
}

func TestLateResponseIsDiscarded(t *testing.T) {
	withFakeAgent(t, func(t *testing.T, a *qgatest.Agent, c *qga.Client) {
		n := 0
		a.Handle("count", func(json.RawMessage) (any, error) { n++; return n, nil })
		a.SetUnresponsive(true)
		for range 3 {
			if _, err := c.Query[int](t.Context(), "count", nil); !errors.Is(err, qga.ErrUnresponsive) {
				t.Fatal(err)
			}
		}
		a.SetUnresponsive(false) // three sync responses now arrive late
		a.InjectGarbage([]byte("{\"return\": 99}\n\xff{\"return\": 98}\n\xff{\"ret"))
		got, err := c.Query[int](t.Context(), "count", nil)
		if err != nil || got != 1 {
			t.Errorf("got %d, %v", got, err)
		}
	})
}

func TestGarbageBeforeResponseIsIgnored(t *testing.T) {
	seed := testutil.Seed(t)
	t.Logf("seed %d", seed)
	r := rand.New(rand.NewPCG(seed, 0))
	pieces := []string{
		"\xff", "\n", "{", "}", `{"return": 7}`, `{"return": {}}`, "\xff\xff", `"`, strings.Repeat("x", 5000),
		`{"error":{"class":"X","desc":"y"}}`,
	}
	withFakeAgent(t, func(t *testing.T, a *qgatest.Agent, c *qga.Client) {
		a.Handle("which", func(json.RawMessage) (any, error) { return "this", nil })
		for range 200 {
			var garbage []byte
			for range r.IntN(12) {
				garbage = append(garbage, pieces[r.IntN(len(pieces))]...)
			}
			a.InjectGarbage(garbage)
			if got, err := c.Query[string](t.Context(), "which", nil); err != nil || got != "this" {
				t.Fatalf("after %q: %q, %v", garbage, got, err)
			}
		}
	})
}

func TestPartialRequestDoesNotAffectNextCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ours, theirs := net.Pipe()
		done := make(chan error, 1)
		go func() { done <- (&qga.Server{}).Serve(ours) }()
		if _, err := theirs.Write([]byte(`{"execute": "guest-sh`)); err != nil {
			t.Fatal(err)
		}
		c := qga.New(func(context.Context) (net.Conn, error) { return theirs, nil })
		must(t, c.Ping(t.Context()))
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
}

func TestLongAndFragmentedMessagesAreParsed(t *testing.T) {
	withFakeAgent(t, func(t *testing.T, a *qgatest.Agent, c *qga.Client) {
		long := strings.Repeat("long", 200_000)
		a.Handle("echo", func(args json.RawMessage) (any, error) { return args, nil })
		got, err := c.Query[map[string]string](t.Context(), "echo", map[string]string{"text": long})
		if err != nil || got["text"] != long {
			t.Errorf("%d bytes, %v", len(got["text"]), err)
		}
		a.Split()
		got, err = c.Query[map[string]string](t.Context(), "echo", map[string]string{"text": "short"})
		if err != nil || got["text"] != "short" {
			t.Errorf("in single bytes: %v, %v", got, err)
		}
	})
}

func TestAgentErrorIsReturnedUnchanged(t *testing.T) {
	withFakeAgent(t, func(t *testing.T, a *qgatest.Agent, c *qga.Client) {
		a.Handle("guest-exec", func(json.RawMessage) (any, error) { return nil, errors.New("no such program") })
		_, err := c.Exec(t.Context(), qga.Program{Path: "/bin/x"})
		var refusal *qga.Error
		if !errors.As(err, &refusal) || err.Error() != "guest-exec: no such program" {
			t.Errorf("got %v", err)
		}
		if err := c.Call(t.Context(), "guest-get-osinfo", nil, nil); !errors.As(err, &refusal) ||
			refusal.Class != "CommandNotFound" {
			t.Errorf("an unknown command: %v", err)
		}
	})
}

func TestConcurrentCallsAreSerialized(t *testing.T) {
	withFakeAgent(t, func(t *testing.T, a *qgatest.Agent, c *qga.Client) {
		at := 0
		a.Handle("slow", func(json.RawMessage) (any, error) {
			at++
			defer func() { at-- }()
			time.Sleep(100 * time.Millisecond)
			return at, nil
		})
		var wg sync.WaitGroup
		for range 10 {
			wg.Go(func() {
				if got, err := c.Query[int](t.Context(), "slow", nil); err != nil || got != 1 {
					t.Errorf("%d at once, %v", got, err)
				}
			})
		}
		wg.Wait()
		a.SetUnresponsive(true)
		wg.Go(func() { _ = c.Ping(t.Context()) })
		synctest.Wait()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := c.Ping(ctx); !errors.Is(err, context.DeadlineExceeded) || errors.Is(err, qga.ErrUnresponsive) {
			t.Errorf("queued call: got %v, which must not report an unresponsive agent", err)
		}
		wg.Wait()
	})
}

func TestSuccessfulShutdownHasNoResponse(t *testing.T) {
	withFakeAgent(t, func(t *testing.T, a *qgatest.Agent, c *qga.Client) {
		asked := make(chan string, 1)
		a.Handle("guest-shutdown", func(args json.RawMessage) (any, error) {
			asked <- string(args)
			return nil, qga.ErrNoResponse
		})
		must(t, c.Shutdown(t.Context(), qga.PowerOff))
		if got := <-asked; got != `{"mode":"powerdown"}` {
			t.Errorf("asked %s", got)
		}
		a.Handle("guest-shutdown", func(json.RawMessage) (any, error) { return nil, errors.New("not now") })
		if err := c.Shutdown(t.Context(), qga.Reboot); err == nil || !strings.Contains(err.Error(), "not now") {
			t.Errorf("refused: %v", err)
		}
		a.SetUnresponsive(true)
		if err := c.Shutdown(t.Context(), qga.Halt); !errors.Is(err, qga.ErrUnresponsive) {
			t.Errorf("silent: %v", err)
		}
	})
}

func TestFileSystemsAreFrozenAndThawed(t *testing.T) {
	withFakeAgent(t, func(t *testing.T, a *qgatest.Agent, c *qga.Client) {
		state := qga.Thawed
		a.Handle("guest-fsfreeze-status", func(json.RawMessage) (any, error) { return state, nil })
		a.Handle("guest-fsfreeze-freeze", func(json.RawMessage) (any, error) {
			time.Sleep(20 * time.Second) // longer than any other command may take
			state = qga.Frozen
			return 2, nil
		})
		a.Handle("guest-fsfreeze-thaw", func(json.RawMessage) (any, error) { state = qga.Thawed; return 2, nil })
		n, err := c.Freeze(t.Context())
		if s, _ := c.Query[string](t.Context(), "guest-fsfreeze-status", nil); err != nil || n != 2 || s != qga.Frozen {
			t.Errorf("%d %q %v", n, s, err)
		}
		n, err = c.Thaw(t.Context())
		if s, _ := c.Query[string](t.Context(), "guest-fsfreeze-status", nil); err != nil || n != 2 || s != qga.Thawed {
			t.Errorf("%d %q %v", n, s, err)
		}
	})
}

func TestAProgramRunsInsideTheGuest(t *testing.T) {
	withFakeAgent(t, func(t *testing.T, a *qgatest.Agent, c *qga.Client) {
		polls := 0
		a.Handle("guest-exec", func(args json.RawMessage) (any, error) {
			want := `{"path":"/bin/cat","arg":["-"],"input-data":"aGk=","capture-output":true}`
			if diff := cmp.Diff(want, string(args)); diff != "" {
				t.Error(diff)
			}
			return map[string]int{"pid": 7}, nil
		})
		a.Handle("guest-exec-status", func(args json.RawMessage) (any, error) {
			if polls++; polls < 3 {
				return map[string]bool{"exited": false}, nil
			}
			return map[string]any{
				"exited": true, "exitcode": 3, "out-data": base64.StdEncoding.EncodeToString([]byte("hi")),
			}, nil
		})
		p := qga.Program{Path: "/bin/cat", Args: []string{"-"}, Input: []byte("hi"), Capture: true}
		got, err := run(t, c, p)
		if diff := cmp.Diff(qga.ExecStatus{Exited: true, ExitCode: 3, Out: []byte("hi")}, got); diff != "" ||
			err != nil || polls != 3 {
			t.Errorf("%v %s", err, diff)
		}
	})
}

func TestFilesAreReadAndWrittenInPieces(t *testing.T) {
	withFakeAgent(t, func(t *testing.T, a *qgatest.Agent, c *qga.Client) {
		var file []byte
		var modes []string
		at, open := 0, 0
		a.Handle("guest-file-open", func(args json.RawMessage) (any, error) {
			var o struct{ Mode string }
			_ = json.Unmarshal(args, &o)
			if o.Mode != "r" {
				modes = append(modes, o.Mode)
			}
			open++
			at = 0
			return 4, nil
		})
		a.Handle("guest-file-seek", func(args json.RawMessage) (any, error) {
			var s struct{ Offset int }
			err := json.Unmarshal(args, &s)
			at = s.Offset
			return map[string]any{"position": at, "eof": false}, err
		})
		a.Handle("guest-file-close", func(json.RawMessage) (any, error) { open--; return nil, nil })
		a.Handle("guest-file-write", func(args json.RawMessage) (any, error) {
			var w struct {
				Data []byte `json:"buf-b64"`
			}
			_ = json.Unmarshal(args, &w)
			n := min(len(w.Data), 700_000) // a short write
			file = append(file, w.Data[:n]...)
			return map[string]int{"count": n}, nil
		})
		a.Handle("guest-file-read", func(args json.RawMessage) (any, error) {
			var r struct{ Count int }
			_ = json.Unmarshal(args, &r)
			end := min(at+r.Count, len(file))
			data := file[at:end]
			at = end
			return map[string]any{"count": len(data), "buf-b64": data, "eof": at == len(file)}, nil
		})
		want := bytes.Repeat([]byte("0123456789"), 120_000) // slightly more than one chunk
		must(t, c.WriteFile(t.Context(), "/f", want[:100_000], false))
		must(t, c.WriteFile(t.Context(), "/f", want[100_000:], true))
		if diff := cmp.Diff([]string{"w", "a"}, modes); diff != "" {
			t.Error(diff)
		}
		for limit, more := range map[int]bool{len(want): false, len(want) + 1: false, 1_100_000: true} {
			got, gotMore, err := c.ReadFile(t.Context(), "/f", 0, limit)
			if err != nil || gotMore != more || !bytes.Equal(got, want[:min(limit, len(want))]) {
				t.Errorf("limit %d: %d bytes, more %v, %v", limit, len(got), gotMore, err)
			}
		}
		if got, _, err := c.ReadFile(t.Context(), "/f", 1_000_003, 5); err != nil || string(got) != "34567" {
			t.Errorf("from an offset: %q %v", got, err)
		}
		if open != 0 {
			t.Errorf("%d files are left open in the guest", open)
		}
	})
}

func TestPasswordIsBase64Encoded(t *testing.T) {
	withFakeAgent(t, func(t *testing.T, a *qgatest.Agent, c *qga.Client) {
		var got string
		a.Handle("guest-set-user-password", func(args json.RawMessage) (any, error) {
			got = string(args)
			return nil, nil
		})
		must(t, c.SetPassword(t.Context(), "root", "hi", false))
		if diff := cmp.Diff(`{"crypted":false,"password":"aGk=","username":"root"}`, got); diff != "" {
			t.Error(diff)
		}
	})
}

func TestAddressesAndOSInfoAreParsed(t *testing.T) {
	withFakeAgent(t, func(t *testing.T, a *qgatest.Agent, c *qga.Client) {
		a.Handle("guest-network-get-interfaces", func(json.RawMessage) (any, error) {
			return json.RawMessage(
				`[{"name":"lo","ip-addresses":[{"ip-address-type":"ipv4","ip-address":"127.0.0.1","prefix":8}]},
				{"name":"eth0","hardware-address":"bc:24:11:00:00:01","statistics":{"tx-bytes":1}}]`,
			), nil
		})
		ifs, err := c.Interfaces(t.Context())
		want := []qga.Interface{
			{Name: "lo", Addresses: []qga.Address{{IP: "127.0.0.1", Type: "ipv4", Prefix: 8}}},
			{Name: "eth0", MAC: "bc:24:11:00:00:01"},
		}
		if diff := cmp.Diff(want, ifs); diff != "" || err != nil {
			t.Errorf("%v %s", err, diff)
		}
	})
}

// supports reports whether the agent lists a command as enabled.
func supports(info qga.Info, command string) bool {
	return slices.ContainsFunc(info.Commands, func(c qga.Command) bool { return c.Name == command && c.Enabled })
}

// run starts a program in the guest and waits until it exits.
func run(t *testing.T, c *qga.Client, p qga.Program) (s qga.ExecStatus, err error) {
	t.Helper()
	pid, err := c.Exec(t.Context(), p)
	if err != nil {
		return s, err
	}
	testutil.Eventually(t, p.Path+" has exited", func() bool {
		s, err = c.ExecStatus(t.Context(), pid)
		return s.Exited || err != nil
	})
	return s, err
}
