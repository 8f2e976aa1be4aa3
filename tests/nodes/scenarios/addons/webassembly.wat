;; An HTTP server for webassembly.sh. It answers each request on port 8080 with the same text, and logs the
;; request. WASI preview 1 cannot open a socket, so the functions for that are extensions of WasmEdge.
(module
  (import "wasi_snapshot_preview1" "sock_open" (func $open (param i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "sock_bind" (func $bind (param i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "sock_listen" (func $listen (param i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "sock_accept" (func $accept (param i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "fd_read" (func $fd_read (param i32 i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "fd_write" (func $fd_write (param i32 i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "fd_close" (func $close (param i32) (result i32)))
  (import "wasi_snapshot_preview1" "proc_exit" (func $exit (param i32)))

  (memory (export "memory") 1)

  ;; Addresses in the memory. The calls of WASI take a buffer as an address and a length, and store their result.
  (global $result i32 (i32.const 0))
  (global $buffer i32 (i32.const 8))
  (global $any_address i32 (i32.const 16))
  (global $response i32 (i32.const 32))
  (global $request i32 (i32.const 1024))

  (global $response_bytes i32 (i32.const 51))
  (global $request_bytes_max i32 (i32.const 4096))
  (data (i32.const 32) "HTTP/1.0 200 OK\r\nContent-Length: 12\r\n\r\nWebAssembly\n")

  (func (export "_start")
    (local $listener i32)
    ;; 1 is IPv4, and 2 is a stream.
    (call $require (call $open (i32.const 1) (i32.const 2) (global.get $result)))
    (local.set $listener (i32.load (global.get $result)))
    (call $require (call $bind (local.get $listener) (call $slice (global.get $any_address) (i32.const 4)) (i32.const 8080)))
    (call $require (call $listen (local.get $listener) (i32.const 16)))

    (loop $next
      (call $require (call $accept (local.get $listener) (global.get $result)))
      (call $answer (i32.load (global.get $result)))
      (br $next)))

  ;; A client that goes away does not end the server.
  (func $answer (param $connection i32)
    (if (i32.eqz (call $fd_read (local.get $connection) (call $slice (global.get $request) (global.get $request_bytes_max))
                                (i32.const 1) (global.get $result)))
      (then
        (call $write (i32.const 1) (global.get $request) (i32.load (global.get $result)))
        (call $write (local.get $connection) (global.get $response) (global.get $response_bytes))))
    (drop (call $close (local.get $connection))))

  (func $write (param $descriptor i32) (param $address i32) (param $length i32)
    (drop (call $fd_write (local.get $descriptor) (call $slice (local.get $address) (local.get $length))
                          (i32.const 1) (global.get $result))))

  (func $slice (param $address i32) (param $length i32) (result i32)
    (i32.store (global.get $buffer) (local.get $address))
    (i32.store offset=4 (global.get $buffer) (local.get $length))
    (global.get $buffer))

  ;; Makes an error the exit code of the container.
  (func $require (param $error i32)
    (if (local.get $error) (then (call $exit (local.get $error))))))
