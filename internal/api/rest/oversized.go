package rest

import (
	"io"
	"net"
	"net/http"
	"sync"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/limits"
)

const (
	// maxParams bounds the parameters of a URL or a body. It is the limit of net/url.
	maxParams = 10_000
	// maxParamErrors bounds the parameters that an error lists.
	maxParamErrors = 50
	// maxPhrase bounds an error in the status line: proxies commonly allow 4 KiB for the whole head of a response.
	maxPhrase = 1 << 10
	// drainTime is how long an authenticated client may keep sending a refused body.
	drainTime = 10 * time.Minute
)

// checkHead refuses a request whose URL and headers are too long. The HTTP server accepts more, so that the response
// can name the limit.
func checkHead(r *http.Request) error {
	size := len(r.RequestURI)
	if size > api.MaxHeadBytes {
		return Errorf(http.StatusRequestURITooLong, "%s", api.HeadTooLarge())
	}
	for name, values := range r.Header {
		for _, v := range values {
			size += len(name) + len(v) + len(": \r\n")
		}
	}
	if size > api.MaxHeadBytes {
		return Errorf(http.StatusRequestHeaderFieldsTooLarge, "%s", api.HeadTooLarge())
	}
	return nil
}

func tooManyParams() error {
	return Errorf(http.StatusBadRequest, "a request is limited to %d parameters", maxParams)
}

// drain discards what a client sends after its request was refused, until it pauses or closes the connection. Many
// clients read the response only after they have sent the whole body.
func drain(conn net.Conn, from io.Reader, limit time.Duration) {
	buf := make([]byte, 32<<10)
	for end := time.Now().Add(limit); ; {
		_ = conn.SetReadDeadline(time.Now().Add(min(errorWriteTimeout, time.Until(end))))
		if _, err := from.Read(buf); err != nil {
			return
		}
	}
}

// proxiedBody is a request body that the proxy's transport reads in its own goroutine, which can outlive the response.
type proxiedBody struct {
	mu   sync.Mutex
	body io.Reader // nil after Close; guarded by mu
}

func (b *proxiedBody) Read(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.body == nil {
		return 0, http.ErrBodyReadAfterClose
	}
	return b.body.Read(p)
}

// Close waits for a read in progress. The body itself stays open, so that the rest of it can be drained.
func (b *proxiedBody) Close() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.body = nil
	return nil
}

// checkNewName refuses a long name for an object that the route creates. Existing objects stay usable.
func (rt *Route) checkNewName(a Args) error {
	if rt.Method != http.MethodPost {
		return nil
	}
	param := map[string]string{
		"POST /access/users/{userid}/token/{tokenid}": "tokenid", "POST /access/groups": "groupid",
		"POST /access/roles": "roleid", "POST /pools": "poolid", "POST /storage": "storage",
		"POST /cluster/ha/rules": "rule",
	}[rt.Pattern()]
	if param != "" && len(a[param]) > limits.MaxName {
		return InvalidParam(param, "value may only be %d characters long", limits.MaxName)
	}
	return nil
}
