// Package ipmi implements the part of IPMI 2.0 over LAN (RMCP+) that fencing needs: power state, power control and the
// system GUID.
//
// It is not a general IPMI client: it has no IPMI 1.5, no sensors, and no cipher suite without authentication,
// integrity and encryption.
//
// Invariant: a response is accepted only if its session, sequence number and command match the request and its
// authentication code is valid. A late, duplicated or forged datagram is therefore never taken for the power state.
// docs/adr/0010 explains why Sauh does not use a library. Start reading at [Client].
package ipmi
