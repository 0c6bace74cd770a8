package rest

import (
	"context"
	"log/slog"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/audit"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/schema"
)

// Call is one request. A handler receives it after permissions and parameters were checked.
type Call struct {
	Args Args
	Node string // this node's name, for responses and error messages
	// Kind is the kind of guest that the path is about: below /nodes/{node}/qemu or /nodes/{node}/lxc. Otherwise it is
	// "".
	Kind     model.GuestKind
	From     string // the client's address
	Caller   *access.Privileges
	LogAttrs []slog.Attr // the parameters as they appear in the audit log
	// LoggedIn is the user whom this request has just logged in, for the audit log; "" for none.
	LoggedIn string
	// credential is the caller's credential at the first check of a long-running request, and nil before.
	credential *string
	session    *access.Session // nil unless the client has sent a ticket
	server     *Server
	release    func() // releases the slot that Limiter.Hold took; nil for none
	warnings   []string

	// For the audit trail.
	route    *Route // nil until the request is executed on this node
	began    time.Time
	recorded atomic.Bool     // a change that the request made is in the trail
	changed  []audit.Subject // see WithOldValues
}

// Route is one method of one path.
type Route struct {
	Method        string
	segments      []string // "{name}" matches one segment, "{name...}" the rest
	onNode        bool     // {node} selects the node that handles the request
	allowReadOnly bool     // see AllowReadOnly
	memberOnly    bool     // see MemberOnly
	allParams     bool     // see WithSchemaParams
	Params        Spec
	Permission    Permission
	// Condition is a further permission check that depends on parameter values; nil for none.
	Condition func(c *Call) error
	// FileBody means that the body is a file, which Stream reads. Parameters then come from the URL only.
	FileBody bool
	// timeout bounds the request when it is forwarded; 0 is forwardTimeout.
	timeout time.Duration
	// limiter is nil unless a guest controls the size of the response; see WithLimiter.
	limiter *Limiter
	standIn func(ctx context.Context, vars map[string]string) bool // see WithStandIn
	do      func(ctx context.Context, c *Call) (any, error)
	// Stream, if set, replaces the handler and writes the response itself. It returns an error only if it wrote
	// nothing.
	Stream func(w http.ResponseWriter, r *http.Request, c *Call) error
}

// splitPath splits a path at its slashes, and drops empty segments.
func splitPath(p string) []string {
	return strings.FieldsFunc(p, func(r rune) bool { return r == '/' })
}

func joinPath(path []string) string { return strings.Join(path, "/") }

// match finds the route of a path. The first match in the table wins.
func (s *Server) match(method string, path []string) (*Route, map[string]string) {
	for i := range s.table.Routes {
		rt := &s.table.Routes[i]
		if rt.Method != method {
			continue
		}
		if vars, ok := matchSegments(rt.segments, path); ok {
			return rt, vars
		}
	}
	return nil, nil
}

func matchSegments(segments, path []string) (map[string]string, bool) {
	vars := map[string]string{}
	for i, seg := range segments {
		if i >= len(path) {
			return nil, false
		}
		name, isVar := strings.CutPrefix(strings.TrimSuffix(seg, "}"), "{")
		if rest, greedy := strings.CutSuffix(name, "..."); isVar && greedy {
			vars[rest] = joinPath(path[i:])
			return vars, true
		}
		if !isVar && seg != path[i] {
			return nil, false
		}
		if isVar {
			vars[name] = path[i]
		}
	}
	return vars, len(path) == len(segments)
}

// Handler answers a request with the value of the response's "data" field, or with an error.
type Handler = func(ctx context.Context, c *Call) (any, error)

// Handle returns a route that the receiving node answers. The pattern has the form "GET /pools/{poolid}".
func Handle(pattern string, do Handler, params ...Param) Route {
	method, path, _ := strings.Cut(pattern, " ")
	rt := Route{Method: method, segments: splitPath(path), do: do, Params: Spec{Params: params}}
	rt.Params.Params = append(rt.Params.Params, pathParams(rt.segments)...)
	return rt
}

// OnNode returns a route that is forwarded to the node named by {node} in its path.
func OnNode(pattern string, do Handler, params ...Param) Route {
	rt := Handle(pattern, do, params...)
	rt.onNode = true
	return rt
}

// AllowReadOnly marks a route as available while the node refuses changes.
func AllowReadOnly(rt Route) Route {
	rt.allowReadOnly = true
	return rt
}

// WithStandIn lets the receiving node answer a route for another node if can, which gets the variables of the path,
// returns true. [Call.Node] is then the other node.
func WithStandIn(rt Route, can func(ctx context.Context, vars map[string]string) bool) Route {
	rt.standIn = can
	return rt
}

// NoTimeout is for [WithTimeout] on routes whose handler aborts a stalled response itself.
const NoTimeout time.Duration = -1

// WithTimeout sets how long another node may take to answer the forwarded route.
func WithTimeout(limit time.Duration, rt Route) Route {
	rt.timeout = limit
	return rt
}

// WithLimiter limits concurrent requests of a route whose response size is controlled by a guest.
func WithLimiter(t *Limiter, rt Route) Route {
	rt.limiter = t
	return rt
}

// WithGuestKeys makes a route accept every configuration key of its kind of guest as a parameter.
func WithGuestKeys(rt Route) Route {
	rt.Params.guestKeys, _ = guestKind(rt.segments)
	return rt
}

// Index returns a handler that lists the path segments directly below path.
func Index(path string) Handler {
	at := splitPath(path)
	return func(ctx context.Context, c *Call) (any, error) {
		if c.Args.Has("vmid") {
			if _, err := c.server.cfg.CheckOwner(ctx, c); err != nil {
				return nil, err
			}
		}
		below := map[string]bool{}
		for _, rt := range c.server.table.Routes {
			if n := len(at); len(rt.segments) > n && slices.Equal(rt.segments[:n], at) &&
				!strings.HasPrefix(rt.segments[n], "{") {
				below[rt.segments[n]] = true
			}
		}
		out := []Object{}
		for _, name := range slices.Sorted(maps.Keys(below)) {
			out = append(out, Object{"id": name, "name": name, "subdir": name})
		}
		return out, nil
	}
}

func pathParams(segments []string) []Param {
	var out []Param
	for _, seg := range segments {
		name, isVar := strings.CutPrefix(strings.TrimSuffix(seg, "}"), "{")
		if !isVar {
			continue
		}
		switch name = strings.TrimSuffix(name, "..."); name {
		case "vmid":
			out = append(out, Required(VMID()))
		default:
			out = append(out, Required(Text(name)))
		}
	}
	return out
}

// MemberOnly marks a route that fails with [Config.NotMember] on a node that is not a cluster member.
func MemberOnly(rt Route) Route {
	rt.memberOnly = true
	return rt
}

// WithSchemaParams makes a route accept every parameter of its method in the Proxmox VE schema. If its path has {node},
// that node answers.
func WithSchemaParams(rt Route) Route {
	rt.onNode, rt.allParams = slices.Contains(rt.segments, "{node}"), true
	return rt
}

// Table holds all routes of a server, each bound to its method in the Proxmox VE schema and to its permission check.
type Table struct {
	Routes []Route
	schema *schema.API
}

// NewTable binds routes, which are matched in the given order. Both maps are keyed by [Route.Pattern]: checks replace
// the permission check of the schema, and conditions are evaluated in addition to it for all users except root.
func NewTable(routes []Route, checks map[string]access.Check, conditions map[string]func(*Call) error) *Table {
	t := &Table{Routes: routes, schema: schema.Load()}
	for i := range routes {
		rt := &routes[i]
		name := rt.Pattern()
		rt.Params.Method = t.schema.Method(name)
		rt.Condition = conditions[name]
		rt.Permission = permissionOf(rt.Params.Method, checks[name])
		if !rt.allParams {
			continue
		}
		for _, p := range rt.Params.Method.Params {
			if _, inPath := rt.Params.find(p.Name); !inPath {
				rt.Params.Params = append(rt.Params.Params, Text(p.Name))
			}
		}
	}
	return t
}
