package etcd

import (
	"net"
	"time"
)

// timeoutListener gives each read and write of its connections a deadline, as etcd's own peer listener does.
type timeoutListener struct {
	net.Listener
	read, write time.Duration
}

func (l timeoutListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return timeoutConn{c, l.read, l.write}, nil
}

type timeoutConn struct {
	net.Conn
	read, write time.Duration
}

func (c timeoutConn) Read(p []byte) (int, error) {
	_ = c.SetReadDeadline(time.Now().Add(c.read)) // fails only on a closed connection, as the read then does
	return c.Conn.Read(p)
}

func (c timeoutConn) Write(p []byte) (int, error) {
	_ = c.SetWriteDeadline(time.Now().Add(c.write))
	return c.Conn.Write(p)
}
