package network

import (
	"net"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// From linux/mptcp.h (Linux 5.16 and later).
const (
	optSubflowInfo  = 2 // MPTCP_TCPINFO
	optSubflowAddrs = 3 // MPTCP_SUBFLOW_ADDRS
)

// subflowState is the start of struct tcp_info.
type subflowState struct{ state uint8 }

// subflowAddrs is struct mptcp_subflow_addrs.
type subflowAddrs struct{ _, remote sockaddrStorage }

type sockaddrStorage [128]byte

// Paths returns how many of the peer's addresses a multipath TCP connection reaches with an established subflow. It
// returns 0 for any other connection, and if the kernel does not say.
func Paths(conn net.Conn) int {
	socket, ok := conn.(syscall.Conn)
	if !ok {
		return 0
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return 0
	}
	var states []subflowState
	var addrs []subflowAddrs
	err = raw.Control(func(fd uintptr) {
		states, addrs = subflows[subflowState](fd, optSubflowInfo), subflows[subflowAddrs](fd, optSubflowAddrs)
	})
	if err != nil || len(states) != len(addrs) {
		return 0
	}
	remotes := map[sockaddrStorage]bool{}
	for i, s := range states {
		if s.state == unix.BPF_TCP_ESTABLISHED {
			remotes[addrs[i].remote] = true
		}
	}
	return len(remotes)
}

// subflows reads a socket option that has one T per subflow.
func subflows[T any](fd uintptr, option int) []T {
	var data struct {
		headerSize, count, _, entrySize uint32 // struct mptcp_subflow_data
		entries                         [9]T   // the kernel's limit
	}
	data.headerSize, data.entrySize = uint32(unsafe.Offsetof(data.entries)), uint32(unsafe.Sizeof(data.entries[0]))
	size := uint32(unsafe.Sizeof(data))
	_, _, errno := unix.Syscall6(unix.SYS_GETSOCKOPT, fd, unix.SOL_MPTCP, uintptr(option),
		uintptr(unsafe.Pointer(&data)), uintptr(unsafe.Pointer(&size)), 0)
	if errno != 0 {
		return nil
	}
	return data.entries[:min(int(data.count), len(data.entries))]
}
