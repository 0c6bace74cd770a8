package nfs

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"time"
)

// versionTooOldError means that the server does not support NFSv4.
type versionTooOldError struct{ highest uint32 }

func (e *versionTooOldError) Error() string {
	return fmt.Sprintf("it supports only NFS versions up to %d", e.highest)
}

var errNoNFS = errors.New("the service on that port is not an NFS server")

// Constants of ONC RPC (RFC 5531) and NFS (RFC 7530).
const (
	rpcLastFragment = 1 << 31
	rpcVersion      = 2
	nfsProgram      = 100003
	nfsVersion      = 4
	// Values of accept_stat.
	rpcSuccess         = 0
	rpcProgramMismatch = 2
)

// ping calls the NFS NULL procedure. Unlike an access to the mount, it can be cancelled at any time and leaves nothing
// blocked.
func ping(ctx context.Context, address string) error {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err != nil {
		return err
	}
	defer conn.Close()
	stop := context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Unix(1, 0)) })
	defer stop()
	// Length, XID, CALL, RPC version, program, version, procedure; then an empty credential and verifier.
	call := []uint32{rpcLastFragment | 40, 1, 0, rpcVersion, nfsProgram, nfsVersion, 0, 0, 0, 0, 0}
	if err := binary.Write(conn, binary.BigEndian, call); err != nil {
		return err
	}
	// Length, XID, REPLY, MSG_ACCEPTED, an empty verifier (two words), accept_stat.
	var reply [7]uint32
	if err := binary.Read(conn, binary.BigEndian, &reply); err != nil {
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
			return errNoNFS
		}
		return err
	}
	if reply[1] != 1 || reply[2] != 1 || reply[3] != 0 || reply[5] != 0 {
		return errNoNFS
	}
	switch reply[6] {
	case rpcSuccess:
		return nil
	case rpcProgramMismatch:
		var versions [2]uint32
		if err := binary.Read(conn, binary.BigEndian, &versions); err != nil {
			return err
		}
		return &versionTooOldError{versions[1]}
	}
	return errNoNFS
}
