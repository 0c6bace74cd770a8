package nfs3

import "context"

// mountExport is the procedure of the mount program that lists the exports.
const mountExport = 5

// Export is a directory that a server offers.
type Export struct {
	Path    string
	Clients []string // hosts, networks and groups that may mount it; none means everyone
}

// Exports lists a server's exports, like `showmount --exports`.
func Exports(ctx context.Context, server string) ([]Export, error) {
	ports, err := portsOf(ctx, server, programMount)
	if err != nil {
		return nil, err
	}
	c, err := dial(ctx, server, ports[0])
	if err != nil {
		return nil, err
	}
	defer c.Close()
	r, err := c.call(ctx, programMount, 3, mountExport, nil)
	if err != nil {
		return nil, err
	}
	return r.exports()
}

func (r *reply) exports() ([]Export, error) {
	var all []Export
	for r.uint32() != 0 && !r.malformed {
		e := Export{Path: string(r.opaque())}
		for r.uint32() != 0 && !r.malformed {
			e.Clients = append(e.Clients, string(r.opaque()))
		}
		all = append(all, e)
	}
	if r.malformed {
		return nil, errReply
	}
	return all, nil
}
