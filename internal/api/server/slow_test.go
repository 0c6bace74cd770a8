package server_test

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/core/model"
)

// pipeListener is a listener without a network, so that time can advance in a synctest bubble.
type pipeListener chan net.Conn

func (p pipeListener) Accept() (net.Conn, error) {
	if c, ok := <-p; ok {
		return c, nil
	}
	return nil, net.ErrClosed
}
func (p pipeListener) Close() error   { return nil }
func (p pipeListener) Addr() net.Addr { return &net.UnixAddr{} }

// client connects to a server that stops with the bubble.
func (p pipeListener) client(t *testing.T, n *demotest.Node) net.Conn {
	srv := &http.Server{Handler: server.New(n.Backend, server.Options{Local: func(*http.Request) bool { return true }})}
	go srv.Serve(p)
	near, far := net.Pipe()
	p <- far
	t.Cleanup(func() { near.Close(); close(p); srv.Close() })
	return near
}

func TestSlowSenderGetsResponse(t *testing.T) {
	for _, tc := range []struct{ head, body, want string }{
		{"POST /api2/json/nodes/n1/qemu/100/config", "cores=2", "HTTP/1.1 400 read the request body: "},
		{"POST /api2/json/nodes/n1/storage/nas/upload", "--border\r\n", "HTTP/1.1 400 the upload was interrupted: "},
	} {
		synctest.Test(t, func(t *testing.T) {
			conn, began := make(pipeListener).client(t, demotest.New(t)), time.Now()
			fmt.Fprintf(conn, "%s HTTP/1.1\r\nHost: x\r\nContent-Type: multipart/form-data; boundary=border\r\n"+
				"Content-Length: 1000\r\n\r\n%s", tc.head, tc.body)
			line, err := bufio.NewReader(conn).ReadString('\n')
			if err != nil || !strings.HasPrefix(line, tc.want) {
				t.Errorf("%s: %q, %v", tc.head, line, err)
			}
			if took := time.Since(began); took < 20*time.Second || took > 3*time.Minute {
				t.Errorf("%s: after %s", tc.head, took)
			}
		})
	}
}

// zeroFiles is a guest agent without a socket, which would keep the simulated time from passing.
type zeroFiles struct{ api.GuestAgent }

func (zeroFiles) AgentReadFile(context.Context, model.VMID, string, int64, int) ([]byte, bool, error) {
	return make([]byte, 10_000), false, nil
}

func TestUnreadGuestFilesBlockFurtherReads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := demotest.New(t)
		n.Backend.Agent = zeroFiles{}
		p := make(pipeListener)
		conn := p.client(t, n)
		request := func() {
			fmt.Fprint(conn,
				"GET /api2/json/nodes/n1/qemu/100/agent/file-read?file=/dev/zero HTTP/1.1\r\nHost: x\r\n\r\n")
			synctest.Wait()
		}
		another := func() {
			near, far := net.Pipe()
			p <- far
			t.Cleanup(func() { near.Close() })
			conn = near
			request()
		}
		request()
		another()
		for _, want := range []string{
			"HTTP/1.1 500 this node is sending too many large guest responses", "HTTP/1.1 200 OK",
		} {
			another()
			if line, err := bufio.NewReader(conn).ReadString('\n'); err != nil || !strings.HasPrefix(line, want) {
				t.Errorf("%q, %v, want %q", line, err, want)
			}
			time.Sleep(5 * time.Minute) // the first readers have been disconnected
		}
	})
}

func TestStalledReaderIsDisconnected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := demotest.New(t)
		for i := range 1000 {
			n.Put(model.GuestConfigKey("n1", model.VMID(1000+i)), "memory: 64\n")
		}
		conn := make(pipeListener).client(t, n)
		fmt.Fprint(conn, "GET /api2/json/nodes/n1/qemu HTTP/1.1\r\nHost: x\r\n\r\n")
		time.Sleep(5 * time.Minute)
		if n, err := io.Copy(io.Discard, conn); err != nil || n > 10_000 {
			t.Errorf("%d more bytes were received, %v", n, err)
		}
	})
}
