package rest

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httputil"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

// Localhost is the node name that refers to the responding node, as in Proxmox VE.
const Localhost = "localhost"

// forwardedHeader names the node that forwarded a request. Such a request is never forwarded again, so two nodes that
// disagree about their names cannot form a loop.
const forwardedHeader = "Sauh-Forwarded"

// forwardTimeout bounds a forwarded request, with the same value as in Proxmox VE.
const forwardTimeout = 30 * time.Second

// remote reports whether a request for node must be forwarded.
func (s *Server) remote(r *http.Request, node string) (string, bool, error) {
	if node == Localhost || s.cfg.Peers == nil && s.cfg.NotMember == nil ||
		s.cfg.Peers != nil && node == s.cfg.Peers.LocalNode() {
		return "", false, nil
	}
	if model.ValidateNodeName(node) != nil {
		return "", false, nil // parameter validation rejects it
	}
	if s.cfg.Peers == nil {
		// Clients follow the task of a join under the node name that is in its ID.
		if info, err := s.cfg.Cluster.Info(r.Context()); err == nil && info.Node == node {
			return "", false, nil
		}
		return "", false, s.cfg.NotMember()
	}
	if by := r.Header.Get(forwardedHeader); by != "" {
		return "", false, Errorf(api.StatusUnreachable,
			"node '%s' sent a request for node '%s' to node '%s'; check for duplicate node addresses",
			by, node, s.members.LocalName(""))
	}
	return node, true, nil
}

// forward proxies a request to another node, including WebSockets. That node checks the permissions.
func (s *Server) forward(w http.ResponseWriter, r *http.Request, c *Call, node string, timeout time.Duration) error {
	rt, err := s.members.transport(node)
	if err != nil {
		return err
	}
	if r.Header.Get("Upgrade") == "" && timeout != NoTimeout {
		ctx, cancel := context.WithTimeout(r.Context(), cmp.Or(timeout, forwardTimeout))
		defer cancel()
		r = r.WithContext(ctx)
	}
	w = WithWriteTimeout(w, s.cfg.WriteTimeout)
	body := &proxiedBody{body: r.Body}
	proxy := &httputil.ReverseProxy{
		Transport: rt,
		Rewrite: func(p *httputil.ProxyRequest) {
			p.Out.URL.Scheme, p.Out.URL.Host, p.Out.Host = "https", node, node
			if p.Out.Body != nil {
				p.Out.Body = body
			}
			p.Out.URL.RawQuery = p.In.URL.RawQuery // the other node validates it
			p.Out.Header.Set(forwardedHeader, s.cfg.Peers.LocalNode())
			p.Out.Header.Set(userHeader, c.Caller.ID())
			p.Out.Header.Set(fromHeader, s.clientAddress(r))
			p.Out.Header.Del(sessionHeader)
			if c.session != nil { // so that the other node closes a console when the session ends
				p.Out.Header.Set(sessionHeader, c.session.Encode())
			}
			for _, secret := range []string{"Authorization", "Cookie", csrfHeader} {
				p.Out.Header.Del(secret)
			}
			if wantsExtjs(r) {
				p.Out.Header.Set("Accept-Encoding", "identity")
			}
		},
		ModifyResponse: func(resp *http.Response) error {
			if err := upstreamError(resp); err != nil || !wantsExtjs(r) {
				return err
			}
			return upstreamExtjs(resp)
		},
		ErrorHandler: func(w http.ResponseWriter, _ *http.Request, err error) {
			var e *Error
			if !errors.As(err, &e) {
				e = s.unreachable(r, node, err)
			}
			_ = body.Close() // never fails
			s.failFor(w, r, c.Caller, e)
		},
		FlushInterval: -1,
	}
	proxy.ServeHTTP(w, r)
	return nil
}

// unreachable returns the error for a node that did not respond to r. If the node is known to be offline, the error
// says so and explains how to recover the guest that r concerns.
func (s *Server) unreachable(r *http.Request, node string, err error) *Error {
	e := Errorf(api.StatusUnreachable, "node '%s' is not responding: %s", node,
		strings.ReplaceAll(err.Error(), "\n", "; "))
	st, err := s.cfg.Cluster.Status(context.WithoutCancel(r.Context()))
	if i := slices.IndexFunc(st.Nodes, func(n api.NodeStatus) bool {
		return n.Name == node
	}); err == nil && i >= 0 && !st.Nodes[i].Online {
		next := "check 'sauh cluster status'"
		kind, _ := guestKind(splitPath(r.URL.Path))
		_, guest, _ := strings.Cut(r.URL.Path, "/"+kind.Type()+"/")
		guest, _, _ = strings.Cut(guest, "/")
		if !st.Quorate {
			next = "see 'sauh cluster recover --help' if most nodes are lost for good, because the cluster has " +
				"no quorum"
		} else if id, err := model.ParseVMID(guest); err == nil {
			next = fmt.Sprintf("wait if HA manages the guest, or "+
				"recover the guest on another node with '%s failover %s --to NODE'; "+
				"if the node is lost for good, run 'sauh cluster remove %s --force'", kind.Command(), id, node)
		}
		e.message = fmt.Sprintf("node '%s' is offline and not responding; power it on, or %s", node, next)
	}
	e.Kind = api.KindOf(model.ErrUnavailable)
	return e
}

// upstreamError converts another node's error response to an *Error, because the proxy would drop its reason phrase.
func upstreamError(resp *http.Response) error {
	if resp.StatusCode < http.StatusBadRequest {
		return nil
	}
	_, phrase, _ := strings.Cut(resp.Status, " ")
	e := &Error{status: resp.StatusCode, message: phrase, Kind: resp.Header.Get(api.KindHeader)}
	b, err := io.ReadAll(io.LimitReader(resp.Body, MaxBody))
	_ = resp.Body.Close()
	var body struct {
		Message string            `json:"message"`
		Errors  map[string]string `json:"errors"`
	}
	if err != nil || json.Unmarshal(b, &body) != nil {
		return e
	}
	if body.Message != "" {
		e.message = body.Message
	}
	e.errors = body.Errors
	return e
}
