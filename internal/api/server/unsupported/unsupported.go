package unsupported

import (
	"context"
	"strings"

	"sauh.dev/sauh/internal/api/rest"
)

// emptyLists are the paths that always return an empty list, whatever the filters.
const emptyLists = `/cluster/mapping/dir
/cluster/mapping/pci
/cluster/mapping/usb
/cluster/sdn/controllers
/cluster/sdn/dns
/cluster/metrics/server`

// missingObjects are the paths of single objects, each with the "does not exist" message that clients match.
const missingObjects = `/cluster/mapping/dir/{id} mapping '{id}' does not exist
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
		out = append(out, getRoute(path, func(*rest.Call) (any, error) { return []rest.Object{}, nil }))
	}
	for line := range strings.SplitSeq(missingObjects, "\n") {
		path, text, _ := strings.Cut(line, " ")
		out = append(out, getRoute(path, func(c *rest.Call) (any, error) {
			message := strings.ReplaceAll(text, "{node}", c.Node)
			for name, value := range c.Args {
				message = strings.ReplaceAll(message, "{"+name+"}", value)
			}
			return nil, rest.NotFoundf("%s", message)
		}))
	}
	return out
}

// getRoute returns a GET route for path that accepts all of Proxmox VE's parameters.
func getRoute(path string, respond func(*rest.Call) (any, error)) rest.Route {
	return rest.WithSchemaParams(rest.Handle("GET "+path, func(_ context.Context, c *rest.Call) (any, error) {
		return respond(c)
	}))
}
