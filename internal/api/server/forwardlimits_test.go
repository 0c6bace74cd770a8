package server_test

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/testutil"
)

func TestAClientThatIsStillSendingGetsTheErrorOfAForwardedRequest(t *testing.T) {
	_, _, front := pair(t)
	body := strings.Repeat("x", 20<<20)
	for _, c := range []struct{ request, want string }{
		{
			fmt.Sprintf("PUT /api2/json/nodes/n2/qemu/102/config HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n"+
				"\r\n%x\r\n%s\r\n0\r\n\r\n", len(body), body),
			"HTTP/1.1 501 for data too large: the request body is limited to 512 KiB",
		},
		{ // n2 refuses this before it reads the file
			fmt.Sprintf("POST /api2/json/nodes/n2/storage/nas/upload?content=nonsense HTTP/1.1\r\nHost: x\r\n"+
				"Content-Length: %d\r\n\r\n%s", len(body), body),
			"HTTP/1.1 400 Parameter verification failed.",
		},
	} {
		conn := testutil.Value(net.Dial("tcp", front.Listener.Addr().String()))(t)
		defer conn.Close()
		testutil.Value(io.WriteString(conn, c.request))(t)
		if got := testutil.Value(bufio.NewReader(conn).ReadString('\n'))(t); got != c.want+"\r\n" {
			t.Errorf("%.50s: got %q", c.request, got)
		}
	}
}
