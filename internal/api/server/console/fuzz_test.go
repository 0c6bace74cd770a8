package api

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// What is taken for a task's id is one name of a file, and has what answers print of it.
func FuzzUPID(f *testing.F) {
	f.Add("UPID:n1:00001267:00000000:695735A5:qmstart:101:root@pam:")
	f.Add("UPID:n1:00001267:00000000:695735A5:imgcopy:../../nas:root@pam:\n")
	f.Add("UPID:n1:FFFFFFFF:FFFFFFFFF:FFFFFFFF:a::b:")
	f.Fuzz(func(t *testing.T, upid string) {
		fields, ok := parseUPID(upid)
		if ok && (strings.ContainsAny(upid, "/\n\r\x00") || strings.Count(upid, ":") != 8 || fields.pid < 0 || fields.pstart < 0) {
			t.Errorf("%q is taken: %+v", upid, fields)
		}
	})
}

// taker is a storage that notes what it is brought.
type taker struct {
	StorageFiles
	file storage.File
	got  []byte
	err  error
}

func (k *taker) CheckFile(context.Context, string, storage.File) error { return nil }
func (k *taker) Upload(_ context.Context, _ string, f storage.File, _ Checksum, r io.Reader) (string, error) {
	k.file = f
	k.got, k.err = io.ReadAll(r)
	return "UPID:", nil
}

func FuzzUploads(f *testing.F) {
	const good = "--b\r\nContent-Disposition: form-data; name=\"content\"\r\n\r\niso\r\n--b\r\nContent-Disposition: form-data; name=\"filename\"; filename=\"a.iso\"\r\n\r\nxyz\r\n--b--\r\n"
	f.Add([]byte(good))
	f.Add([]byte(strings.Replace(good, "a.iso", "../../etc/a.iso", 1)))
	f.Add([]byte(strings.Replace(good, "filename=\"a.iso\"", "filename*=UTF-8''..%2Fa.iso", 1)))
	f.Add([]byte(strings.Replace(good, "\r\n--b--", "", 1)))
	f.Add([]byte(good[:70] + good))
	f.Fuzz(func(t *testing.T, body []byte) {
		k := &taker{}
		s := &server{b: Backend{Files: k, Storages: noStorages{}}}
		r := httptest.NewRequest(http.MethodPost, "/", strings.NewReader(string(body)))
		r.Header.Set("Content-Type", "multipart/form-data; boundary=b")
		_, err := s.receive(r, args{"node": "n1", "storage": "nas"})
		if err == nil && (k.file.Content != storage.ISO && k.file.Content != storage.Import || k.file.Name == "" || len(k.file.Name) > 4*255) {
			t.Errorf("%q is taken as %+v", body, k.file)
		}
		if k.err == nil && len(k.got) > len(body) {
			t.Errorf("%d bytes of %d", len(k.got), len(body))
		}
		if err != nil {
			phrase := asAPIError(err).phrase()
			if strings.ContainsAny(phrase, "\r\n\x00") {
				t.Errorf("%q would stand in the status line", phrase)
			}
		}
	})
}

type noStorages struct{ Storages }

func (noStorages) ListStorages(context.Context) ([]StorageInfo, error) { return nil, nil }

// Parameters are read from an address and a body, and whatever is in them, what comes out is what a route can look at.
func FuzzParameters(f *testing.F) {
	f.Add("vmid=0100&node=n1", "cores=2;memory=512&delete=args", false)
	f.Add("a=%zz", `{"vmid":1e2,"cores":[1,2],"x":{"y":null}}`, true)
	f.Fuzz(func(t *testing.T, query, body string, isJSON bool) {
		r := httptest.NewRequest(http.MethodPost, "/", strings.NewReader(body))
		r.URL.RawQuery = query
		if isJSON {
			r.Header.Set("Content-Type", "application/json")
		}
		sp := spec{params: []param{required(vmidParam()), required(text("node")), flag("force"), list("command")}, guestKeys: true}
		a, err := readArgs(r, map[string]string{"vmid": "100", "node": "n1"}, sp)
		if err != nil {
			_ = asAPIError(err).body()
			return
		}
		if a["vmid"] != "100" || a["node"] != "n1" {
			t.Errorf("the path's parameters became %q", fmt.Sprint(a))
		}
		if errs := sp.check(a); len(errs) == 0 && (a.vmid() != model.VMID(100) || a.has("force") && a["force"] != "0" && a["force"] != "1") {
			t.Errorf("taken: %q", fmt.Sprint(a))
		}
	})
}

// frame is a websocket's, as clients send them.
func frame(first byte, said []byte) []byte {
	mask := [4]byte{1, 2, 3, 4}
	out := []byte{first, 0x80 | 127, 0, 0, 0, 0, 0, 0, byte(len(said) >> 8), byte(len(said))}
	out = append(out, mask[:]...)
	for i, b := range said {
		out = append(out, b^mask[i%4])
	}
	return out
}

// Whatever comes after a console became a websocket, the guest is sent nothing but what was in whole frames, and the connection ends.
func FuzzFrames(f *testing.F) {
	const binary, text, last, ping = 2, 1, 0x80, 9
	f.Add([]byte("ls\r"), frame(last|ping, []byte("x")))
	f.Add([]byte{}, []byte{last | binary, 0x80 | 127, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff})
	f.Add([]byte("x"), frame(last|8, []byte{3}))
	f.Add([]byte("x"), append(frame(text, []byte("y")), frame(last, []byte("z"))...))
	f.Add([]byte("x"), []byte{last | 0x40 | text, 1, 'y'})
	type heard struct {
		typed []byte
		err   error
	}
	got := make(chan heard)
	s := &server{}
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		client, err := s.accept(w, r)
		if err != nil {
			got <- heard{nil, err}
			return
		}
		typed, err := io.ReadAll(client)
		_ = client.ws.CloseNow()
		got <- heard{typed, err}
	}))
	f.Cleanup(srv.Close)
	f.Fuzz(func(t *testing.T, said, raw []byte) {
		if len(said) > 0xffff {
			t.Skip("one frame has less")
		}
		conn, err := net.Dial("tcp", srv.Listener.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		_ = conn.SetDeadline(time.Now().Add(time.Minute))
		request := "GET / HTTP/1.1\r\nHost: n1\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: MDEyMzQ1Njc4OWFiY2RlZg==\r\n\r\n"
		_, err = conn.Write(append(append([]byte(request), frame(last|binary, said)...), raw...))
		if err == nil {
			err = conn.(*net.TCPConn).CloseWrite()
		}
		if err != nil {
			t.Skip(err) // the server ended it first
		}
		select {
		case h := <-got:
			if !bytes.HasPrefix(h.typed, said) || len(h.typed) > len(said)+len(raw) || h.err == nil {
				t.Errorf("%q and %q become %q, %v", said, raw, h.typed, h.err)
			}
		case <-time.After(time.Minute):
			t.Errorf("%q does not end", raw)
		}
	})
}
