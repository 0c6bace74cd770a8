package peer

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/model"
)

// streamProtocol is the protocol to which [Upgrade] switches.
const streamProtocol = "sauh-stream"

// Upgrade opens a two-way stream to a handler of another member's agent, which calls [Accept] and waits for the first
// data. ctx applies only until Upgrade returns.
func Upgrade(ctx context.Context, p *Client, node, path string, q url.Values) (io.ReadWriteCloser, error) {
	tr, err := p.transport(node)
	if err != nil {
		return nil, err
	}
	address := "https://" + node + "/api2/json/sauh/peer/" + path + "?" + q.Encode()
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, address, http.NoBody)
	if err != nil {
		return nil, err
	}
	request.Header.Set("Connection", "Upgrade")
	request.Header.Set("Upgrade", streamProtocol)
	response, err := tr.RoundTrip(request)
	if err != nil {
		return nil, model.Errorf(model.ErrUnavailable, "node %s is not responding: %v", node, err)
	}
	if stream, ok := response.Body.(io.ReadWriteCloser); ok && response.StatusCode == http.StatusSwitchingProtocols {
		return stream, nil
	}
	defer response.Body.Close()
	reason, _ := io.ReadAll(io.LimitReader(response.Body, 1024)) // if the body cannot be read, the status is enough
	return nil, model.Errorf(model.ErrUnavailable, "node %s returned %s: %s", node, response.Status,
		strings.TrimSpace(string(reason)))
}

// Accept answers [Upgrade]. The caller closes the connection.
func Accept(w http.ResponseWriter) (net.Conn, error) {
	conn, _, err := http.NewResponseController(w).Hijack() // nothing is buffered: the client waits for the response
	if err != nil {
		return nil, err
	}
	if err = conn.SetDeadline(time.Time{}); err == nil {
		const response = "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: %s\r\n\r\n"
		_, err = fmt.Fprintf(conn, response, streamProtocol)
	}
	if err != nil {
		conn.Close()
		return nil, err
	}
	return conn, nil
}
