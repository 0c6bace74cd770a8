package rest

import (
	"bufio"
	"bytes"
	"io"
	"net"
	"net/http"
	"time"
)

// Whoever sends or reads slowly holds a connection, and what stands behind it.
const (
	// bodyTime is how long a request's parameters may be on their way: at most 512 KiB.
	bodyTime = 30 * time.Second
	// strangersBody is what of a body is kept for who has not logged in: a login has a ticket at most, and who joins a request for a certificate.
	strangersBody = 16 << 10
	// silence is how long a client may send nothing of a file.
	silence = time.Minute
	// answerTime is how long a client may take to read an answer. The longest, a task's log, has some megabytes.
	answerTime = 2 * time.Minute
)

// readSoon reads a body that is no file now, or as much of it as comes in time; then reading it goes on with the error.
// It returns the length of what it has read, at most MaxBody+1.
func readSoon(w http.ResponseWriter, r *http.Request) int {
	if r.ContentLength == 0 {
		return 0
	}
	conn := http.NewResponseController(w)
	_ = conn.SetReadDeadline(time.Now().Add(bodyTime)) // a recorder has none
	body := bare(r.Body)
	b, err := io.ReadAll(io.LimitReader(body, MaxBody+1))
	if err == nil {
		_ = conn.SetReadDeadline(time.Time{}) // or the request would end then
	}
	rest := io.Reader(body)
	if err != nil {
		rest = broken{err}
	}
	r.Body = struct {
		io.Reader
		io.Closer
	}{io.MultiReader(bytes.NewReader(b), rest), body}
	return len(b)
}

// broken is a body that gives nothing more.
type broken struct{ err error }

func (b broken) Read([]byte) (int, error) { return 0, b.err }

// steady is a body of any length, whose client has to go on sending.
type steady struct {
	io.ReadCloser
	conn *http.ResponseController
}

// bare is a body whose deadline is the caller's business.
func bare(body io.ReadCloser) io.ReadCloser {
	if s, ok := body.(*steady); ok {
		return s.ReadCloser
	}
	return body
}

func (s *steady) Read(p []byte) (int, error) {
	_ = s.conn.SetReadDeadline(time.Now().Add(silence)) // a recorder has none
	n, err := s.ReadCloser.Read(p)
	_ = s.conn.SetReadDeadline(time.Time{})
	return n, err
}

// bounded passes a connection on whose client must read within patience.
type bounded struct {
	http.ResponseWriter
	patience time.Duration
}

// WithWriteTimeout returns a writer on which each write fails if the client does not read within timeout.
func WithWriteTimeout(w http.ResponseWriter, timeout time.Duration) http.ResponseWriter {
	return bounded{w, timeout}
}

// Unwrap is for http.ResponseController.
func (w bounded) Unwrap() http.ResponseWriter { return w.ResponseWriter }

func (w bounded) Write(p []byte) (int, error) {
	_ = http.NewResponseController(w.ResponseWriter).SetWriteDeadline(time.Now().Add(w.patience)) // a recorder has none
	return w.ResponseWriter.Write(p)
}

// Hijack is for httputil.ReverseProxy.
func (w bounded) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	conn, buffered, err := http.NewResponseController(w.ResponseWriter).Hijack()
	return boundedConn{conn, w.patience}, buffered, err
}

type boundedConn struct {
	net.Conn
	patience time.Duration
}

func (c boundedConn) Write(p []byte) (int, error) {
	if err := c.SetWriteDeadline(time.Now().Add(c.patience)); err != nil {
		return 0, err
	}
	return c.Conn.Write(p)
}
