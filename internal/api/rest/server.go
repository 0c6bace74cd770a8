package api

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strconv"
	"time"

	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/schema"
)

// Prefix stands before every path of the API.
const Prefix = "/api2/json"

// maxBody bounds what is read of one request, as in Proxmox VE: a guest's
// configuration is a few kilobytes. A file that is uploaded has no bound.
const maxBody = 512 << 10

// Options of a server. The zero value is usable.
type Options struct {
	// Logger gets one line for each answer of 500 and above; nil discards them.
	Logger *slog.Logger
	// Local says that a request came over the unix socket that only root can open,
	// and so needs no certificate. nil asks the mark that [LocalConnContext] leaves.
	Local func(*http.Request) bool
	// ConsolePatience is how long a console's client may be without an answer; 0 is 30 s.
	ConsolePatience time.Duration

	// Tests shorten these without shortening every other console timeout; 0 is ConsolePatience.
	consoleLoginTimeout, consoleCheckInterval time.Duration
	// loginClock replaces time.Now for login throttling, in tests.
	loginClock func() time.Time
}

type localKey struct{}

// LocalConnContext marks connections of a unix socket as local. Set it as ConnContext of
// the http.Server that serves the handler; the socket's file mode decides who may connect.
func LocalConnContext(ctx context.Context, c net.Conn) context.Context {
	if _, unix := c.(*net.UnixConn); unix {
		return context.WithValue(ctx, localKey{}, true)
	}
	return ctx
}

func isLocal(r *http.Request) bool {
	local, _ := r.Context().Value(localKey{}).(bool)
	return local
}

// server is the handler. All that lasts is asked of the backend.
type server struct {
	b      Backend
	opts   Options
	log    *slog.Logger
	routes []route
	schema *schema.API
	root   *access.Config // for root on the socket and for members, who need no user.cfg
	logins logins
	turns  turns // for what is read once
	polls  turns // for what is asked for again and again: it does not wait for those

	followers followers
	lookout   lookout
}

// NewServer returns the handler of the whole API, to be served over HTTP/1.1 only
// (HTTP/2 has no place for the reason phrase that clients read errors from). It
// trusts local sockets and TLS clients whose certificate was verified; everybody
// else logs in, or joins with a key.
func NewServer(b Backend, opts Options) http.Handler {
	s := &server{b: b, opts: opts, log: opts.Logger}
	if s.log == nil {
		s.log = slog.New(slog.DiscardHandler)
	}
	if s.opts.Local == nil {
		s.opts.Local = isLocal
	}
	s.root, _ = access.Parse(nil)
	s.logins.turns, s.logins.now = make(chan struct{}, loginsAtOnce), time.Now
	if s.opts.loginClock != nil {
		s.logins.now = s.opts.loginClock
	}
	s.turns.all, s.polls.all = make(chan struct{}, longAnswers), make(chan struct{}, longAnswers)
	s.schema = schema.Load()
	s.routes = s.table()
	return s
}

// ServeHTTP answers one request: who asks, which route, here or on another node, with
// which parameters.
func (s *server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	path := splitPath(r.URL.Path)
	if len(path) == 1 && path[0] == metricsPath {
		path = splitPath(Prefix + "/sauh/" + metricsPath)
	}
	if len(path) >= 2 && path[0] == "api2" && path[1] == "extjs" {
		r, path[1] = extjsAsJSON(r), "json"
	}
	if len(path) < 2 || path[0] != "api2" || path[1] != "json" {
		s.fail(w, r, errorf(http.StatusNotFound, "no such file '%s'", r.URL.Path))
		return
	}
	path = path[2:]
	_ = http.NewResponseController(w).SetWriteDeadline(time.Time{}) // that of the connection's last answer
	if isPeerPath(path) {
		if !s.isMember(r) && !(r.TLS != nil && isJoinPath(path)) {
			s.fail(w, r, notLoggedIn("No ticket"))
			return
		}
		if s.b.Peers != nil {
			if !s.isMember(r) {
				r.Body = http.MaxBytesReader(w, r.Body, strangersBody)
				readSoon(w, r)
			}
			s.b.Peers.Handler().ServeHTTP(w, r)
			return
		}
	}
	if err := s.dispatch(w, r, path); err != nil {
		s.fail(w, r, err)
	}
}

func isJoinPath(path []string) bool {
	return len(path) == 2 && path[0] == "sauh" && path[1] == "join"
}

func isPeerPath(path []string) bool {
	return isJoinPath(path) || len(path) >= 2 && path[0] == "sauh" && path[1] == "peer"
}

func (s *server) dispatch(w http.ResponseWriter, r *http.Request, path []string) error {
	switch r.Method {
	case http.MethodGet, http.MethodPost, http.MethodPut, http.MethodDelete:
	default:
		return errorf(http.StatusNotImplemented, "method '%s' not available", r.Method)
	}
	c := &call{from: s.cameFrom(r)}
	err := s.answer(w, r, path, c)
	// Another node notes what it carries out; strangers are not to fill the log.
	if r.Method != http.MethodGet && (c.args != nil || err != nil && c.asker(err) != "") {
		s.note(c, r, err)
	}
	return err
}

// answer fills c as far as it comes; the parameters are there from when this node carries it out.
func (s *server) answer(w http.ResponseWriter, r *http.Request, path []string, c *call) error {
	rt, vars := s.match(r.Method, path)
	who, err := s.asker(r, path)
	if err != nil && !(rt != nil && rt.needs.check == access.Anybody{}) {
		return err
	}
	if err != nil {
		r.Body = http.MaxBytesReader(w, r.Body, strangersBody)
	}
	c.who = who
	r.Body = &steady{r.Body, http.NewResponseController(w)}
	if rt == nil {
		return s.notImplemented(r.Method, path)
	}
	if r.Method != http.MethodGet && !rt.always && s.b.ReadOnly != nil {
		if err := s.b.ReadOnly(); err != nil {
			return err
		}
	}
	if rt.onNode {
		if target, remote, err := s.remote(r, vars["node"]); err != nil || remote {
			return s.forwardOr(w, r, who, target, rt.patience, err)
		}
	}
	plain := r
	if rt.fileBody {
		plain = r.WithContext(r.Context())
		plain.Body = http.NoBody
	} else {
		readSoon(w, r)
	}
	a, err := readArgs(plain, vars, rt.params)
	if err != nil {
		return err
	}
	c.args, c.node, c.told = a, s.localName(vars["node"]), rt.tell(a, vars)
	return s.carryOut(w, r, rt, c)
}

// carryOut asks whether c is allowed, and does it.
func (s *server) carryOut(w http.ResponseWriter, r *http.Request, rt *route, c *call) error {
	if err := rt.allow(c); err != nil {
		return err
	}
	if c.who != nil { // in place: who refuses a file marks r.Body as read
		*r = *r.WithContext(WithUser(r.Context(), c.who.ID()))
	}
	if errs := rt.params.check(c.args); len(errs) > 0 {
		return invalid(errs)
	}
	if rt.stream != nil {
		return rt.stream(w, r, c)
	}
	if rt.turns != nil {
		leave, err := rt.turns.enter(r.Context(), c.who.ID())
		if err != nil {
			return err
		}
		defer leave()
	}
	data, err := rt.do(r.Context(), c)
	if r.Method != http.MethodGet && s.b.Follow != nil {
		s.b.Follow(r.Context())
	}
	if err != nil {
		return err
	}
	return s.reply(w, r, data)
}

func (s *server) forwardOr(w http.ResponseWriter, r *http.Request, who *access.Rights, target string, patience time.Duration, err error) error {
	if err != nil {
		return err
	}
	return s.forward(w, r, who, target, patience)
}

// localName is the name to print for this node: its own, or the one it was
// addressed by while it has none.
func (s *server) localName(addressed string) string {
	if s.b.Peers != nil && s.b.Peers.LocalNode() != "" {
		return s.b.Peers.LocalNode()
	}
	return addressed
}

// withTotal is data with the number of all entries beside it.
type withTotal struct {
	data  any
	total int
}

func (s *server) reply(w http.ResponseWriter, r *http.Request, data any) error {
	if a, ok := data.(*ready); ok && !wantsExtjs(r) {
		send(w, packed(w.Header(), r, a.length, a.plain, a.packed))
		return nil
	}
	b, err := encoded(data)
	if err != nil {
		return err
	}
	if wantsExtjs(r) {
		b = succeeded(b)
	}
	send(w, packed(w.Header(), r, len(b), func() []byte { return b }, func() []byte { return gzipped(b) }))
	return nil
}

func encoded(data any) ([]byte, error) {
	if a, ok := data.(*ready); ok {
		return a.plain(), nil
	}
	body := map[string]any{"data": data}
	if t, ok := data.(withTotal); ok {
		body["data"], body["total"] = t.data, t.total
	}
	return marshal(body)
}

func send(w http.ResponseWriter, b []byte) {
	setHeaders(w.Header(), len(b))
	_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(answerTime)) // a recorder has none
	_, _ = w.Write(b)                                                              // an error here means that the client has gone
}

// marshal prints < and > as they are, as Proxmox VE does.
func marshal(v any) ([]byte, error) {
	var b bytes.Buffer
	enc := json.NewEncoder(&b)
	enc.SetEscapeHTML(false)
	err := enc.Encode(v)
	return bytes.TrimRight(b.Bytes(), "\n"), err
}

func setHeaders(h http.Header, length int) {
	h.Set("Content-Type", "application/json;charset=UTF-8")
	h.Set("Content-Length", strconv.Itoa(length))
	h.Set("Cache-Control", "max-age=0")
	h.Set("Pragma", "no-cache")
	h.Set("Expires", time.Now().UTC().Format(http.TimeFormat))
	h.Set("Server", "pve-api-daemon/3.0")
}

// fail answers with an error. Nothing may have been written before.
func (s *server) fail(w http.ResponseWriter, r *http.Request, err error) {
	if errors.Is(err, context.Canceled) && r.Context().Err() != nil {
		return // the client has gone
	}
	e := asAPIError(err)
	if e.status >= http.StatusInternalServerError {
		s.log.Debug("request refused", "method", r.Method, "path", r.URL.Path, "status", e.status, "err", e.message)
	}
	writeError(w, r, e)
}

// writeError sends e with its text in the status line, where many clients look for
// it and nowhere else. net/http cannot do that, so the connection is taken over,
// written by hand and closed; where it cannot be taken over (HTTP/2, a test's
// recorder) the phrase is the standard one.
func writeError(w http.ResponseWriter, r *http.Request, e *apiError) {
	// A connection closed with unread bytes is reset, and a reset may overtake the answer.
	_ = http.NewResponseController(w).SetReadDeadline(time.Now().Add(errorWriteTimeout)) // a recorder has none
	_, err := io.CopyN(io.Discard, bare(r.Body), maxBody)
	unread := !errors.Is(err, io.EOF)
	status, phrase, body := e.status, e.phrase(), e.body()
	if wantsExtjs(r) && !e.noBody {
		status, phrase, body = http.StatusOK, "OK", e.extjsBody()
	}
	h := w.Header()
	setHeaders(h, len(body))
	if e.noBody {
		h.Del("Content-Type")
	}
	h.Set("Connection", "close")
	if e.kind != "" {
		h.Set(KindHeader, e.kind)
	}
	conn, buf, err := http.NewResponseController(w).Hijack()
	if err != nil {
		w.WriteHeader(status)
		_, _ = w.Write(body)
		return
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(errorWriteTimeout))
	var out bytes.Buffer
	out.WriteString("HTTP/1.1 " + strconv.Itoa(status) + " " + phrase + "\r\n")
	h.Set("Date", time.Now().UTC().Format(http.TimeFormat))
	_ = h.Write(&out)
	out.WriteString("\r\n")
	if r.Method != http.MethodHead {
		out.Write(body)
	}
	_, _ = buf.Write(out.Bytes())
	_ = buf.Flush()
	if c, ok := conn.(interface{ CloseWrite() error }); ok && unread { // of a body that was refused for its length
		_ = c.CloseWrite()
		_, _ = io.CopyN(io.Discard, buf, maxBody)
	}
}

// errorWriteTimeout bounds the writing of an error to a client that does not read.
const errorWriteTimeout = 10 * time.Second
