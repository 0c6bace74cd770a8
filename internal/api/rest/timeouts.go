package rest

import (
	"bufio"
	"bytes"
	"io"
	"net"
	"net/http"
	"time"
)

// These limits keep slow clients from tying up connections and the resources behind them.
const (
	// bodyTimeout bounds the transfer of a request's parameters, which are at most 512 KiB.
	bodyTimeout = 30 * time.Second
	// maxAnonymousBody bounds the body of an unauthenticated request: a login has at most a ticket, and a join a
	// certificate request.
	maxAnonymousBody = 16 << 10
	// uploadIdleTimeout is how long an upload may stall.
	uploadIdleTimeout = time.Minute
	// responseTimeout is how long a client may take to read a response. The largest, a task log, has a few megabytes.
	responseTimeout = 2 * time.Minute
)

// bufferBody reads a non-file body into memory within bodyTimeout. Later reads of r.Body return the buffered data and
// then any error. It returns the number of bytes read, at most MaxBody+1.
func bufferBody(w http.ResponseWriter, r *http.Request) int {
	if r.ContentLength == 0 {
		return 0
	}
	conn := http.NewResponseController(w)
	_ = conn.SetReadDeadline(time.Now().Add(bodyTimeout)) // unsupported by test recorders
	body := unwrapBody(r.Body)
	b, err := io.ReadAll(io.LimitReader(body, MaxBody+1))
	if err == nil {
		_ = conn.SetReadDeadline(time.Time{}) // otherwise the deadline would cancel the request
	}
	rest := io.Reader(body)
	if err != nil {
		rest = errReader{err}
	}
	r.Body = struct {
		io.Reader
		io.Closer
	}{io.MultiReader(bytes.NewReader(b), rest), body}
	return len(b)
}

// errReader always returns err.
type errReader struct{ err error }

func (b errReader) Read([]byte) (int, error) { return 0, b.err }

// idleTimeoutBody is a body of any length whose reads fail after uploadIdleTimeout without data.
type idleTimeoutBody struct {
	io.ReadCloser
	conn *http.ResponseController
}

// unwrapBody removes the idle timeout, so that the caller can set its own deadline.
func unwrapBody(body io.ReadCloser) io.ReadCloser {
	if s, ok := body.(*idleTimeoutBody); ok {
		return s.ReadCloser
	}
	return body
}

func (s *idleTimeoutBody) Read(p []byte) (int, error) {
	_ = s.conn.SetReadDeadline(time.Now().Add(uploadIdleTimeout)) // unsupported by test recorders
	n, err := s.ReadCloser.Read(p)
	_ = s.conn.SetReadDeadline(time.Time{})
	return n, err
}

// timeoutWriter sets a deadline for each write, also on a hijacked connection.
type timeoutWriter struct {
	http.ResponseWriter
	timeout time.Duration
}

// WithWriteTimeout returns a writer on which each write fails if the client does not read within timeout.
func WithWriteTimeout(w http.ResponseWriter, timeout time.Duration) http.ResponseWriter {
	return timeoutWriter{w, timeout}
}

// Unwrap is for http.ResponseController.
func (w timeoutWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

func (w timeoutWriter) Write(p []byte) (int, error) {
	// unsupported by test recorders
	_ = http.NewResponseController(w.ResponseWriter).SetWriteDeadline(time.Now().Add(w.timeout))
	return w.ResponseWriter.Write(p)
}

// Hijack is for httputil.ReverseProxy.
func (w timeoutWriter) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	conn, buffered, err := http.NewResponseController(w.ResponseWriter).Hijack()
	return timeoutConn{conn, w.timeout}, buffered, err
}

type timeoutConn struct {
	net.Conn
	timeout time.Duration
}

func (c timeoutConn) Write(p []byte) (int, error) {
	if err := c.SetWriteDeadline(time.Now().Add(c.timeout)); err != nil {
		return 0, err
	}
	return c.Conn.Write(p)
}
