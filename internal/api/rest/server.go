package rest

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"strconv"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/audit"
	"sauh.dev/sauh/internal/core/limits"
)

// MaxBody bounds a request body, as in Proxmox VE; a guest's configuration has a few kilobytes. File uploads are
// exempt.
const MaxBody = 512 << 10

type localKey struct{}

// WithLocal marks the context of a connection that only root can open. Its requests need no credentials.
func WithLocal(ctx context.Context) context.Context { return context.WithValue(ctx, localKey{}, true) }

func isLocal(r *http.Request) bool {
	local, _ := r.Context().Value(localKey{}).(bool)
	return local
}

// Config is what a [Server] needs to authenticate, forward and answer requests.
type Config struct {
	// Access and Peers are nil on a node that is not a cluster member.
	Access api.Access
	Peers  api.Peers
	// Networks distinguishes VNets from bridges. It may be nil.
	Networks api.GuestNetworks
	// CheckOwner is used by [Index] for paths below a guest.
	CheckOwner OwnerCheck
	// Cluster reports whether an unreachable node is known to be offline, and this node's name while it is not a
	// member.
	Cluster api.Cluster
	// ReadOnly returns the reason why changes are refused, or nil. It may be nil.
	ReadOnly func() error
	// NotMember returns the error for [MemberOnly] routes. It is nil on a cluster member.
	NotMember func() error
	// NoRoute returns the error for a request that matches no route. If nil, that is "not implemented".
	NoRoute func() error
	// SessionCookie is the name of the web UI's ticket cookie. "" means PVEAuthCookie, which is always accepted too.
	SessionCookie string
	// AwaitWrites waits until this node's reads reflect its writes. It may be nil.
	AwaitWrites func(ctx context.Context)
	// Trail receives the requests that change something. It is nil on a node that is not a member.
	Trail Recorder
	// Logger receives the audit log and server errors.
	Logger *slog.Logger
	// Local reports whether a request came over root's Unix socket. If nil, the mark of [WithLocal] decides.
	Local func(*http.Request) bool
	// WriteTimeout bounds each write of a forwarded response.
	WriteTimeout time.Duration
}

// Server authenticates, authorizes, forwards and answers API requests. It is safe for concurrent use.
type Server struct {
	cfg     Config
	table   *Table
	members *Members
	log     *slog.Logger
	root    *access.Config // for root on the socket and for members, who need no user.cfg
}

// NewServer returns a server for the routes of table, which it takes over.
func NewServer(cfg Config, table *Table) *Server {
	if cfg.Local == nil {
		cfg.Local = isLocal
	}
	cfg.SessionCookie = cmp.Or(cfg.SessionCookie, ticketCookie)
	s := &Server{cfg: cfg, table: table, members: NewMembers(cfg.Peers), log: cfg.Logger}
	s.root, _ = access.Parse(nil)
	for i := range table.Routes {
		if rt := &table.Routes[i]; rt.memberOnly && cfg.NotMember != nil {
			rt.do, rt.Stream = func(context.Context, *Call) (any, error) { return nil, cfg.NotMember() }, nil
		}
	}
	return s
}

// ServeHTTP authenticates and routes a request, and then forwards or handles it.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if err := checkHead(r); err != nil {
		s.fail(w, r, err)
		return
	}
	path := splitPath(r.URL.Path)
	if len(path) == 1 && path[0] == MetricsPath {
		path = splitPath(api.Prefix + "/sauh/" + MetricsPath)
	}
	if len(path) >= 2 && path[0] == "api2" && path[1] == "extjs" {
		r, path[1] = extjsAsJSON(r), "json"
	}
	if len(path) < 2 || path[0] != "api2" || path[1] != "json" {
		s.fail(w, r, Errorf(http.StatusNotFound, "no such file '%s'", r.URL.Path))
		return
	}
	path = path[2:]
	// clear the deadline of the connection's previous response
	_ = http.NewResponseController(w).SetWriteDeadline(time.Time{})
	if isPeerPath(path) {
		if !s.isMember(r) && !(r.TLS != nil && isJoinPath(path)) {
			s.fail(w, r, notLoggedIn("No ticket"))
			return
		}
		if s.cfg.Peers != nil {
			if !s.isMember(r) {
				r.Body = http.MaxBytesReader(w, r.Body, maxAnonymousBody)
				bufferBody(w, r)
			}
			s.cfg.Peers.Handler().ServeHTTP(w, r)
			return
		}
		if path[1] == "standing" { // a peer would mistake a 401 for an older release that lacks this path
			s.fail(w, r, Errorf(http.StatusServiceUnavailable, "this node is not ready"))
			return
		}
	}
	c := &Call{From: s.clientAddress(r), server: s}
	if err := s.dispatch(w, r, path, c); err != nil {
		s.failFor(w, r, c.Caller, err)
	}
}

// isJoinPath reports whether nodes that are not members may call path: to join, to ask whether they are still a member
// ("standing"), or whether the cluster was recovered without them ("generation").
func isJoinPath(path []string) bool {
	return len(path) == 2 && path[0] == "sauh" &&
		(path[1] == "join" || path[1] == "standing" || path[1] == "generation")
}

func isPeerPath(path []string) bool {
	return isJoinPath(path) || len(path) >= 2 && path[0] == "sauh" && path[1] == "peer"
}

func (s *Server) dispatch(w http.ResponseWriter, r *http.Request, path []string, c *Call) error {
	switch r.Method {
	case http.MethodGet, http.MethodPost, http.MethodPut, http.MethodDelete:
	default:
		return Errorf(http.StatusNotImplemented, "method '%s' not available", r.Method)
	}
	err := s.handle(w, r, path, c)
	// A forwarded request is logged by the node that handles it. Unauthenticated clients must not be able to fill the
	// log.
	if r.Method != http.MethodGet && (c.Args != nil || err != nil && c.auditUser(err) != "") {
		c.Audit(r, err)
	}
	return err
}

// handle serves a request, filling in c as it proceeds. c.Args is set only if this node handles the request itself.
func (s *Server) handle(w http.ResponseWriter, r *http.Request, path []string, c *Call) error {
	rt, vars := s.match(r.Method, path)
	c.session = s.sessionOf(r)
	caller, err := s.authenticate(r, path, c.session)
	if err != nil && !(rt != nil && rt.Permission.Check == access.Anybody{}) {
		return err
	}
	if err != nil {
		r.Body = http.MaxBytesReader(w, r.Body, maxAnonymousBody)
	}
	c.Caller = caller
	r.Body = &idleTimeoutBody{r.Body, http.NewResponseController(w)}
	if rt == nil && s.cfg.NoRoute != nil {
		return s.cfg.NoRoute()
	}
	if rt == nil {
		return s.notImplemented(r.Method, path)
	}
	if r.Method != http.MethodGet && !rt.allowReadOnly && s.cfg.ReadOnly != nil {
		if err := s.cfg.ReadOnly(); err != nil {
			return err
		}
	}
	if !rt.FileBody && (r.ContentLength > MaxBody || bufferBody(w, r) > MaxBody) { // before it is forwarded
		return bodyTooLarge()
	}
	node := s.members.LocalName(vars["node"])
	if rt.onNode {
		target, remote, err := s.remote(r, vars["node"])
		if remote && rt.standIn != nil && rt.standIn(r.Context(), vars) {
			node = target
		} else if err != nil || remote {
			return s.forwardOr(w, r, c, target, rt.timeout, err)
		}
	}
	plain := r
	if rt.FileBody {
		plain = r.WithContext(r.Context())
		plain.Body = http.NoBody
	}
	a, err := readArgs(plain, vars, rt.Params)
	if err != nil {
		return err
	}
	c.Args, c.Node, c.LogAttrs = a, node, rt.auditAttrs(a, vars)
	c.Kind, _ = guestKind(rt.segments)
	return s.execute(w, r, rt, c)
}

// execute authorizes and validates c, and runs its handler.
func (s *Server) execute(w http.ResponseWriter, r *http.Request, rt *Route, c *Call) error {
	c.route, c.began = rt, time.Now()
	if err := rt.allow(c); err != nil {
		return err
	}
	*r = *r.WithContext(audit.WithActor(r.Context(), c.actor(r)))
	if c.Caller != nil { // in place, because a handler that refuses a file marks r.Body as read
		*r = *r.WithContext(api.WithUser(r.Context(), c.Caller.ID()))
	}
	if errs := rt.Params.Check(c.Args); len(errs) > 0 {
		return InvalidParams(errs)
	}
	if err := rt.checkNewName(c.Args); err != nil {
		return err
	}
	if rt.Stream != nil {
		return rt.Stream(w, r, c)
	}
	if rt.limiter != nil {
		release, err := rt.limiter.acquire(r.Context(), c.Caller.ID())
		if err != nil {
			return err
		}
		defer release()
	}
	data, err := rt.do(r.Context(), c)
	if c.release != nil {
		defer c.release()
	}
	if r.Method != http.MethodGet && s.cfg.AwaitWrites != nil {
		s.cfg.AwaitWrites(r.Context())
	}
	if err != nil {
		return err
	}
	c.sendWarnings(w.Header())
	return Reply(w, r, data)
}

func (s *Server) forwardOr(
	w http.ResponseWriter, r *http.Request, c *Call, target string, timeout time.Duration, err error,
) error {
	if err != nil {
		return err
	}
	return s.forward(w, r, c, target, timeout)
}

// withField is response data with an additional top-level field.
type withField struct {
	data  any
	name  string
	value any
}

// WithField adds a top-level field to the response.
func WithField(data any, name string, value any) any { return withField{data, name, value} }

// WithTotal wraps one page of a list, so that the response also has the total number of entries.
func WithTotal(data any, total int) any { return WithField(data, "total", total) }

// Reply writes a successful response. Only streaming routes call it; for others the server does.
func Reply(w http.ResponseWriter, r *http.Request, data any) error {
	if a, ok := data.(*Listing); ok && !wantsExtjs(r) {
		send(w, maybeCompress(w.Header(), r, a.length, a.plain, a.compressed))
		return nil
	}
	b, err := encoded(data)
	if err != nil {
		return err
	}
	if wantsExtjs(r) {
		b = extjsSuccess(b)
	}
	send(w, maybeCompress(w.Header(), r, len(b), func() []byte { return b }, func() []byte { return gzipped(b) }))
	return nil
}

func encoded(data any) ([]byte, error) {
	if a, ok := data.(*Listing); ok {
		return a.plain(), nil
	}
	body := map[string]any{"data": data}
	if t, ok := data.(withField); ok {
		body["data"], body[t.name] = t.data, t.value
	}
	return Marshal(body)
}

func send(w http.ResponseWriter, b []byte) {
	setHeaders(w.Header(), len(b))
	_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(responseTimeout)) // unsupported by test recorders
	// an error here means that the client has gone
	_, _ = w.Write(b)
}

// Marshal encodes v as JSON without escaping < and >, as Proxmox VE does.
func Marshal(v any) ([]byte, error) {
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

// fail sends an error response. Nothing may have been written before.
func (s *Server) fail(w http.ResponseWriter, r *http.Request, err error) { s.failFor(w, r, nil, err) }

// failFor is fail for a client that may have authenticated. caller is nil if it has not.
func (s *Server) failFor(w http.ResponseWriter, r *http.Request, caller *access.Privileges, err error) {
	if errors.Is(err, context.Canceled) && r.Context().Err() != nil {
		return // the client has gone
	}
	e := AsError(err)
	if e.status >= http.StatusInternalServerError {
		s.log.Debug("request refused", "method", r.Method, "path", limits.Shorten(r.URL.Path),
			"status", e.status, "err", limits.Shorten(e.message))
	}
	limit := errorWriteTimeout
	if caller != nil {
		limit = drainTime
	}
	writeError(w, r, e, limit)
}

// writeError sends e with its text in the status line, the only place where many clients look. net/http cannot do that,
// so the connection is hijacked, written directly and closed. If it cannot be hijacked (HTTP/2, test recorders), the
// standard phrase is used. The client may keep sending for drainLimit.
func writeError(w http.ResponseWriter, r *http.Request, e *Error, drainLimit time.Duration) {
	// Read the rest of the body first: closing a connection with unread data resets it, and the reset can overtake the
	// response. Test recorders do not support deadlines.
	_ = http.NewResponseController(w).SetReadDeadline(time.Now().Add(errorWriteTimeout))
	// If the body is too large to read, send the error first, because the client may be waiting for it.
	unread := r.ContentLength > MaxBody
	if !unread {
		_, err := io.CopyN(io.Discard, unwrapBody(r.Body), MaxBody)
		unread = !errors.Is(err, io.EOF)
	}
	status, phrase, body := e.status, e.Phrase(), e.body()
	if wantsExtjs(r) && !e.noBody {
		status, phrase, body = http.StatusOK, "OK", e.extjsBody()
	}
	h := w.Header()
	setHeaders(h, len(body))
	if e.noBody {
		h.Del("Content-Type")
	}
	h.Set("Connection", "close")
	if e.Kind != "" {
		h.Set(api.KindHeader, e.Kind)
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
	if !unread {
		return
	}
	if c, ok := conn.(interface{ CloseWrite() error }); ok {
		_ = c.CloseWrite()
	}
	drain(conn, buf, drainLimit)
}

// errorWriteTimeout bounds the writing of an error to a client that does not read.
const errorWriteTimeout = 10 * time.Second

// MetricsPath is the Prometheus endpoint, outside the API prefix.
const MetricsPath = "metrics"
