package rest

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/access"
)

// Sender sends an API request and decodes the response's data into a value. The request is authorized, validated,
// forwarded and audited like one from a client. A Sender is safe for concurrent use.
type Sender func(ctx context.Context, method, path string, params url.Values, into any) error

// Sender returns a [Sender] that acts as c's user, even after c has been answered. Each request uses the user's current
// permissions, and fails once the user can no longer log in with the same credentials. A logout does not stop the tasks
// that use it.
func (c *Call) Sender() (Sender, error) {
	user := &Call{Caller: c.Caller, From: c.From, server: c.server}
	if _, err := user.CurrentPrivileges(); err != nil { // records the credential, so that later calls only read
		return nil, err
	}
	return func(ctx context.Context, method, path string, params url.Values, into any) error {
		caller, err := user.CurrentPrivileges()
		if err != nil {
			return err
		}
		ctx, cancel := context.WithTimeout(ctx, forwardTimeout)
		defer cancel()
		target := url.URL{Scheme: "https", Host: Localhost, Path: api.Prefix + path, RawQuery: params.Encode()}
		form := io.Reader(http.NoBody)
		if method == http.MethodPost { // the parameters may be secret, or too long for a URL
			form, target.RawQuery = strings.NewReader(target.RawQuery), ""
		}
		r, err := http.NewRequestWithContext(ctx, method, target.String(), form)
		if err != nil {
			return err
		}
		body, err := user.server.sendAs(r, splitPath(path), caller, user.From)
		if err != nil {
			return err
		}
		return json.Unmarshal(body, &struct {
			Data any `json:"data"`
		}{into})
	}, nil
}

// sendAs returns the body of the response to r.
func (s *Server) sendAs(r *http.Request, path []string, caller *access.Privileges, from string) ([]byte, error) {
	rt, vars := s.match(r.Method, path)
	if rt == nil || rt.Stream != nil {
		return nil, s.notImplemented(r.Method, path)
	}
	if r.Method != http.MethodGet && !rt.allowReadOnly && s.cfg.ReadOnly != nil {
		if err := s.cfg.ReadOnly(); err != nil {
			return nil, err
		}
	}
	if rt.onNode {
		node, remote, err := s.remote(r, vars["node"])
		if err != nil {
			return nil, err
		}
		if remote {
			return s.sendTo(r, node, caller, from)
		}
	}
	a, err := readArgs(r, vars, rt.Params)
	if err != nil {
		return nil, err
	}
	c := &Call{
		Args: a, Node: s.members.LocalName(vars["node"]), From: from, Caller: caller, LogAttrs: rt.auditAttrs(a, vars),
		server: s,
	}
	c.Kind, _ = guestKind(rt.segments)
	w := &responseBuffer{header: http.Header{}}
	err = s.execute(w, r, rt, c)
	if r.Method != http.MethodGet {
		c.Audit(r, err)
	}
	return w.Bytes(), err
}

// sendTo forwards r to another node, which checks the permissions.
func (s *Server) sendTo(r *http.Request, node string, caller *access.Privileges, from string) ([]byte, error) {
	transport, err := s.members.transport(node)
	if err != nil {
		return nil, err
	}
	r.URL.Host, r.Host = node, node
	r.Header.Set(forwardedHeader, s.cfg.Peers.LocalNode())
	r.Header.Set(userHeader, caller.ID())
	r.Header.Set(fromHeader, from)
	resp, err := transport.RoundTrip(r)
	if err != nil {
		return nil, s.unreachable(r, node, err)
	}
	defer resp.Body.Close()
	if err := upstreamError(resp); err != nil {
		return nil, err
	}
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		return nil, fmt.Errorf("read the response from node %s: %w", node, err)
	}
	return body, nil
}

// responseBuffer keeps the body of a successful response.
type responseBuffer struct {
	bytes.Buffer
	header http.Header
}

func (b *responseBuffer) Header() http.Header { return b.header }
func (b *responseBuffer) WriteHeader(int)     {}

// Explain returns the text of an API error on one line, including the messages about its parameters.
func Explain(err error) string {
	e := AsError(err)
	if len(e.errors) == 0 {
		return strings.Join(strings.Fields(e.message), " ")
	}
	var parts []string
	for _, name := range slices.Sorted(maps.Keys(e.errors)) {
		parts = append(parts, name+": "+e.errors[name])
	}
	return strings.Join(strings.Fields(strings.Join(parts, "; ")), " ")
}
