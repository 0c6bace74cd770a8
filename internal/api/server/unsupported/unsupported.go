package unsupported

import (
	"context"
	"strings"

	"sauh.dev/sauh/internal/api/rest"
)

// emptyLists are lists of such things; whatever they are filtered by, they are empty.
const emptyLists = `/cluster/mapping/dir
/cluster/mapping/pci
/cluster/mapping/usb
/cluster/sdn/controllers
/cluster/sdn/dns
/cluster/metrics/server`

// absent are single things of this kind, each with the words in which clients look for "does not exist".
const absent = `/cluster/mapping/dir/{id} mapping '{id}' does not exist
/cluster/mapping/pci/{id} mapping '{id}' does not exist
/cluster/mapping/usb/{id} mapping '{id}' does not exist
/cluster/metrics/server/{id} status server entry '{id}' does not exist`

// Routes returns the read-only routes of unsupported features.
func Routes() []rest.Route {
	out := []rest.Route{
		rest.Handle("GET /cluster/config/qdevice", func(context.Context, *rest.Call) (any, error) {
			return rest.Object{}, nil
		}),
	}
	for path := range strings.SplitSeq(emptyLists, "\n") {
		out = append(out, none(path, func(*rest.Call) (any, error) { return []rest.Object{}, nil }))
	}
	for line := range strings.SplitSeq(absent, "\n") {
		path, text, _ := strings.Cut(line, " ")
		out = append(out, none(path, func(c *rest.Call) (any, error) {
			said := strings.ReplaceAll(text, "{node}", c.Node)
			for name, value := range c.Args {
				said = strings.ReplaceAll(said, "{"+name+"}", value)
			}
			return nil, rest.NotFoundf("%s", said)
		}))
	}
	return out
}

// none is the route that reads path, with every parameter that Proxmox VE has there.
func none(path string, answer func(*rest.Call) (any, error)) rest.Route {
	return rest.WithSchemaParams(rest.Handle("GET "+path, func(_ context.Context, c *rest.Call) (any, error) {
		return answer(c)
	}))
}
