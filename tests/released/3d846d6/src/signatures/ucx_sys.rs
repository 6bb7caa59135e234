//! Uses each public item of `ucx_sys` that no earlier release has recorded in this form.
//! Written by `tests/released/signatures.py`. Do not edit it.

use std::{
    any::Any, borrow::Cow, fmt::{Debug, Display}, hash::Hash, io::{IoSlice, IoSliceMut}, net::SocketAddr,
    ops::{Deref, DerefMut}, os::fd::OwnedFd, path::{Path, PathBuf}, pin::Pin, str::FromStr, sync::Arc,
    task::{Context, Poll}, time::{Duration, Instant},
};

use ucx_sys::{Attempt as _, BuildInfo as _, Effect as _, LoadError as _, Setting as _, Source as _, UCS_BIT as _, UCS_IS_ENDPOINT_ERROR as _, UCS_IS_LINK_ERROR as _, UCS_PTR_IS_ERR as _, UCS_PTR_IS_PTR as _, UCS_PTR_RAW_STATUS as _, UCS_PTR_STATUS as _, UCS_STATUS_PTR as _, Ucx as _, load as _, newer as _, our_default as _, ucp_dt_make_contig as _, ucp_dt_make_iov as _};
use ucx_sys::newer::{UCP_AM_SEND_FLAG_COPY_HEADER as _, UCP_EP_ATTR_FIELD_TRANSPORTS as _, UCP_MEMH_PACK_FLAG_EXPORT as _, UCP_MEMH_PACK_PARAM_FIELD_FLAGS as _, UCP_MEM_MAP_PARAM_FIELD_EXPORTED_MEMH_BUFFER as _, ucp_ep_attr_1_14_t as _, ucp_memh_buffer_release_params_t as _, ucp_memh_pack_params_t as _, ucp_rkey_compare_params_t as _, ucp_transport_entry_t as _, ucp_transports_t as _};
pub fn variants_of_effect(this: &ucx_sys::Effect) {
    match this {
        ucx_sys::Effect::InTime {} => {}
        ucx_sys::Effect::AtRunTime {} => {}
        ucx_sys::Effect::TooLate {} => {}
        _ => {}
    }
}
pub fn variants_of_loaderror(this: &ucx_sys::LoadError) {
    match this {
        ucx_sys::LoadError::Disabled {} => {}
        ucx_sys::LoadError::NotFound { tried } => { let _: &Vec<ucx_sys::Attempt> = tried; }
        ucx_sys::LoadError::TooOld { found } => { let _: &(u32, u32, u32) = found; }
        ucx_sys::LoadError::MissingSymbol { library, names } => { let _: &PathBuf = library; let _: &Vec<&'static str> = names; }
        ucx_sys::LoadError::Conflict { present, wanted } => { let _: &PathBuf = present; let _: &PathBuf = wanted; }
        _ => {}
    }
}
pub fn variants_of_source(this: &ucx_sys::Source) {
    match this {
        ucx_sys::Source::OurDefault {} => {}
        ucx_sys::Source::User {} => {}
        _ => {}
    }
}
pub const fn ucs_bit(index: u32) -> u64 { ucx_sys::UCS_BIT(index) }
pub fn ucs_is_endpoint_error(status: ucx_sys::ucs_status_t) -> bool { ucx_sys::UCS_IS_ENDPOINT_ERROR(status) }
pub fn ucs_is_link_error(status: ucx_sys::ucs_status_t) -> bool { ucx_sys::UCS_IS_LINK_ERROR(status) }
pub fn ucs_ptr_is_err(pointer: ucx_sys::ucs_status_ptr_t) -> bool { ucx_sys::UCS_PTR_IS_ERR(pointer) }
pub fn ucs_ptr_is_ptr(pointer: ucx_sys::ucs_status_ptr_t) -> bool { ucx_sys::UCS_PTR_IS_PTR(pointer) }
pub fn ucs_ptr_raw_status(pointer: ucx_sys::ucs_status_ptr_t) -> ucx_sys::ucs_status_t { ucx_sys::UCS_PTR_RAW_STATUS(pointer) }
pub fn ucs_ptr_status(pointer: ucx_sys::ucs_status_ptr_t) -> ucx_sys::ucs_status_t { ucx_sys::UCS_PTR_STATUS(pointer) }
pub fn ucs_status_ptr(status: ucx_sys::ucs_status_t) -> ucx_sys::ucs_status_ptr_t { ucx_sys::UCS_STATUS_PTR(status) }
pub unsafe fn ucx_ucs_status_string(this: &ucx_sys::Ucx, status: ucx_sys::ucs_status_t) -> *const std::ffi::c_char { ucx_sys::Ucx::ucs_status_string(this, status) }
pub unsafe fn ucx_ucp_lib_query(this: &ucx_sys::Ucx, attr: *mut ucx_sys::ucp_lib_attr_t) -> ucx_sys::ucs_status_t { ucx_sys::Ucx::ucp_lib_query(this, attr) }
pub unsafe fn ucx_ucp_config_read(this: &ucx_sys::Ucx, env_prefix: *const std::ffi::c_char, filename: *const std::ffi::c_char, config_p: *mut *mut ucx_sys::ucp_config_t) -> ucx_sys::ucs_status_t { ucx_sys::Ucx::ucp_config_read(this, env_prefix, filename, config_p) }
pub unsafe fn ucx_ucp_config_release(this: &ucx_sys::Ucx, config: *mut ucx_sys::ucp_config_t) -> () { ucx_sys::Ucx::ucp_config_release(this, config) }
pub unsafe fn ucx_ucp_config_modify(this: &ucx_sys::Ucx, config: *mut ucx_sys::ucp_config_t, name: *const std::ffi::c_char, value: *const std::ffi::c_char) -> ucx_sys::ucs_status_t { ucx_sys::Ucx::ucp_config_modify(this, config, name, value) }
pub unsafe fn ucx_ucp_config_print(this: &ucx_sys::Ucx, config: *const ucx_sys::ucp_config_t, stream: *mut libc::FILE, title: *const std::ffi::c_char, print_flags: ucx_sys::ucs_config_print_flags_t) -> () { ucx_sys::Ucx::ucp_config_print(this, config, stream, title, print_flags) }
pub unsafe fn ucx_ucp_get_version(this: &ucx_sys::Ucx, major_version: *mut std::ffi::c_uint, minor_version: *mut std::ffi::c_uint, release_number: *mut std::ffi::c_uint) -> () { ucx_sys::Ucx::ucp_get_version(this, major_version, minor_version, release_number) }
pub unsafe fn ucx_ucp_get_version_string(this: &ucx_sys::Ucx) -> *const std::ffi::c_char { ucx_sys::Ucx::ucp_get_version_string(this) }
pub unsafe fn ucx_ucp_init_version(this: &ucx_sys::Ucx, api_major_version: std::ffi::c_uint, api_minor_version: std::ffi::c_uint, params: *const ucx_sys::ucp_params_t, config: *const ucx_sys::ucp_config_t, context_p: *mut ucx_sys::ucp_context_h) -> ucx_sys::ucs_status_t { ucx_sys::Ucx::ucp_init_version(this, api_major_version, api_minor_version, params, config, context_p) }
pub unsafe fn ucx_ucp_cleanup(this: &ucx_sys::Ucx, context_p: ucx_sys::ucp_context_h) -> () { ucx_sys::Ucx::ucp_cleanup(this, context_p) }
pub unsafe fn ucx_ucp_context_query(this: &ucx_sys::Ucx, context_p: ucx_sys::ucp_context_h, attr: *mut ucx_sys::ucp_context_attr_t) -> ucx_sys::ucs_status_t { ucx_sys::Ucx::ucp_context_query(this, context_p, attr) }
pub unsafe fn ucx_ucp_context_print_info(this: &ucx_sys::Ucx, context: ucx_sys::ucp_context_h, stream: *mut libc::FILE) -> () { ucx_sys::Ucx::ucp_context_print_info(this, context, stream) }
pub unsafe fn ucx_ucp_worker_create(this: &ucx_sys::Ucx, context: ucx_sys::ucp_context_h, params: *const ucx_sys::ucp_worker_params_t, worker_p: *mut ucx_sys::ucp_worker_h) -> ucx_sys::ucs_status_t { ucx_sys::Ucx::ucp_worker_create(this, context, params, worker_p) }
pub unsafe fn ucx_ucp_worker_destroy(this: &ucx_sys::Ucx, worker: ucx_sys::ucp_worker_h) -> () { ucx_sys::Ucx::ucp_worker_destroy(this, worker) }
pub unsafe fn ucx_ucp_worker_query(this: &ucx_sys::Ucx, worker: ucx_sys::ucp_worker_h, attr: *mut ucx_sys::ucp_worker_attr_t) -> ucx_sys::ucs_status_t { ucx_sys::Ucx::ucp_worker_query(this, worker, attr) }
pub unsafe fn ucx_ucp_worker_print_info(this: &ucx_sys::Ucx, worker: ucx_sys::ucp_worker_h, stream: *mut libc::FILE) -> () { ucx_sys::Ucx::ucp_worker_print_info(this, worker, stream) }
pub unsafe fn ucx_ucp_worker_get_address(this: &ucx_sys::Ucx, worker: ucx_sys::ucp_worker_h, address_p: *mut *mut ucx_sys::ucp_address_t, address_length_p: *mut usize) -> ucx_sys::ucs_status_t { ucx_sys::Ucx::ucp_worker_get_address(this, worker, address_p, address_length_p) }
pub unsafe fn ucx_ucp_worker_release_address(this: &ucx_sys::Ucx, worker: ucx_sys::ucp_worker_h, address: *mut ucx_sys::ucp_address_t) -> () { ucx_sys::Ucx::ucp_worker_release_address(this, worker, address) }
pub unsafe fn ucx_ucp_worker_address_query(this: &ucx_sys::Ucx, address: *mut ucx_sys::ucp_address_t, attr: *mut ucx_sys::ucp_worker_address_attr_t) -> ucx_sys::ucs_status_t { ucx_sys::Ucx::ucp_worker_address_query(this, address, attr) }
pub unsafe fn ucx_ucp_worker_progress(this: &ucx_sys::Ucx, worker: ucx_sys::ucp_worker_h) -> std::ffi::c_uint { ucx_sys::Ucx::ucp_worker_progress(this, worker) }
pub unsafe fn ucx_ucp_worker_get_efd(this: &ucx_sys::Ucx, worker: ucx_sys::ucp_worker_h, fd: *mut std::ffi::c_int) -> ucx_sys::ucs_status_t { ucx_sys::Ucx::ucp_worker_get_efd(this, worker, fd) }
pub unsafe fn ucx_ucp_worker_arm(this: &ucx_sys::Ucx, worker: ucx_sys::ucp_worker_h) -> ucx_sys::ucs_status_t { ucx_sys::Ucx::ucp_worker_arm(this, worker) }
pub unsafe fn ucx_ucp_worker_signal(this: &ucx_sys::Ucx, worker: ucx_sys::ucp_worker_h) -> ucx_sys::ucs_status_t { ucx_sys::Ucx::ucp_worker_signal(this, worker) }
pub unsafe fn ucx_ucp_listener_create(this: &ucx_sys::Ucx, worker: ucx_sys::ucp_worker_h, params: *const ucx_sys::ucp_listener_params_t, listener_p: *mut ucx_sys::ucp_listener_h) -> ucx_sys::ucs_status_t { ucx_sys::Ucx::ucp_listener_create(this, worker, params, listener_p) }
pub unsafe fn ucx_ucp_listener_destroy(this: &ucx_sys::Ucx, listener: ucx_sys::ucp_listener_h) -> () { ucx_sys::Ucx::ucp_listener_destroy(this, listener) }
pub unsafe fn ucx_ucp_listener_query(this: &ucx_sys::Ucx, listener: ucx_sys::ucp_listener_h, attr: *mut ucx_sys::ucp_listener_attr_t) -> ucx_sys::ucs_status_t { ucx_sys::Ucx::ucp_listener_query(this, listener, attr) }
pub unsafe fn ucx_ucp_conn_request_query(this: &ucx_sys::Ucx, conn_request: ucx_sys::ucp_conn_request_h, attr: *mut ucx_sys::ucp_conn_request_attr_t) -> ucx_sys::ucs_status_t { ucx_sys::Ucx::ucp_conn_request_query(this, conn_request, attr) }
pub unsafe fn ucx_ucp_request_query(this: &ucx_sys::Ucx, request: *mut std::ffi::c_void, attr: *mut ucx_sys::ucp_request_attr_t) -> ucx_sys::ucs_status_t { ucx_sys::Ucx::ucp_request_query(this, request, attr) }
pub unsafe fn ucx_ucp_ep_create(this: &ucx_sys::Ucx, worker: ucx_sys::ucp_worker_h, params: *const ucx_sys::ucp_ep_params_t, ep_p: *mut ucx_sys::ucp_ep_h) -> ucx_sys::ucs_status_t { ucx_sys::Ucx::ucp_ep_create(this, worker, params, ep_p) }
pub unsafe fn ucx_ucp_ep_close_nbx(this: &ucx_sys::Ucx, ep: ucx_sys::ucp_ep_h, param: *const ucx_sys::ucp_request_param_t) -> ucx_sys::ucs_status_ptr_t { ucx_sys::Ucx::ucp_ep_close_nbx(this, ep, param) }
pub unsafe fn ucx_ucp_listener_reject(this: &ucx_sys::Ucx, listener: ucx_sys::ucp_listener_h, conn_request: ucx_sys::ucp_conn_request_h) -> ucx_sys::ucs_status_t { ucx_sys::Ucx::ucp_listener_reject(this, listener, conn_request) }
pub unsafe fn ucx_ucp_ep_print_info(this: &ucx_sys::Ucx, ep: ucx_sys::ucp_ep_h, stream: *mut libc::FILE) -> () { ucx_sys::Ucx::ucp_ep_print_info(this, ep, stream) }
pub unsafe fn ucx_ucp_ep_flush_nbx(this: &ucx_sys::Ucx, ep: ucx_sys::ucp_ep_h, param: *const ucx_sys::ucp_request_param_t) -> ucx_sys::ucs_status_ptr_t { ucx_sys::Ucx::ucp_ep_flush_nbx(this, ep, param) }
pub unsafe fn ucx_ucp_mem_map(this: &ucx_sys::Ucx, context: ucx_sys::ucp_context_h, params: *const ucx_sys::ucp_mem_map_params_t, memh_p: *mut ucx_sys::ucp_mem_h) -> ucx_sys::ucs_status_t { ucx_sys::Ucx::ucp_mem_map(this, context, params, memh_p) }
pub unsafe fn ucx_ucp_mem_unmap(this: &ucx_sys::Ucx, context: ucx_sys::ucp_context_h, memh: ucx_sys::ucp_mem_h) -> ucx_sys::ucs_status_t { ucx_sys::Ucx::ucp_mem_unmap(this, context, memh) }
pub unsafe fn ucx_ucp_mem_query(this: &ucx_sys::Ucx, memh: ucx_sys::ucp_mem_h, attr: *mut ucx_sys::ucp_mem_attr_t) -> ucx_sys::ucs_status_t { ucx_sys::Ucx::ucp_mem_query(this, memh, attr) }
pub unsafe fn ucx_ucp_mem_print_info(this: &ucx_sys::Ucx, mem_size: *const std::ffi::c_char, context: ucx_sys::ucp_context_h, stream: *mut libc::FILE) -> () { ucx_sys::Ucx::ucp_mem_print_info(this, mem_size, context, stream) }
pub unsafe fn ucx_ucp_rkey_pack(this: &ucx_sys::Ucx, context: ucx_sys::ucp_context_h, memh: ucx_sys::ucp_mem_h, rkey_buffer_p: *mut *mut std::ffi::c_void, size_p: *mut usize) -> ucx_sys::ucs_status_t { ucx_sys::Ucx::ucp_rkey_pack(this, context, memh, rkey_buffer_p, size_p) }
pub unsafe fn ucx_ucp_rkey_buffer_release(this: &ucx_sys::Ucx, rkey_buffer: *mut std::ffi::c_void) -> () { ucx_sys::Ucx::ucp_rkey_buffer_release(this, rkey_buffer) }
pub unsafe fn ucx_ucp_ep_rkey_unpack(this: &ucx_sys::Ucx, ep: ucx_sys::ucp_ep_h, rkey_buffer: *const std::ffi::c_void, rkey_p: *mut ucx_sys::ucp_rkey_h) -> ucx_sys::ucs_status_t { ucx_sys::Ucx::ucp_ep_rkey_unpack(this, ep, rkey_buffer, rkey_p) }
pub unsafe fn ucx_ucp_rkey_ptr(this: &ucx_sys::Ucx, rkey: ucx_sys::ucp_rkey_h, raddr: u64, addr_p: *mut *mut std::ffi::c_void) -> ucx_sys::ucs_status_t { ucx_sys::Ucx::ucp_rkey_ptr(this, rkey, raddr, addr_p) }
pub unsafe fn ucx_ucp_rkey_destroy(this: &ucx_sys::Ucx, rkey: ucx_sys::ucp_rkey_h) -> () { ucx_sys::Ucx::ucp_rkey_destroy(this, rkey) }
pub unsafe fn ucx_ucp_worker_set_am_recv_handler(this: &ucx_sys::Ucx, worker: ucx_sys::ucp_worker_h, param: *const ucx_sys::ucp_am_handler_param_t) -> ucx_sys::ucs_status_t { ucx_sys::Ucx::ucp_worker_set_am_recv_handler(this, worker, param) }
pub unsafe fn ucx_ucp_am_send_nbx(this: &ucx_sys::Ucx, ep: ucx_sys::ucp_ep_h, id: std::ffi::c_uint, header: *const std::ffi::c_void, header_length: usize, buffer: *const std::ffi::c_void, count: usize, param: *const ucx_sys::ucp_request_param_t) -> ucx_sys::ucs_status_ptr_t { ucx_sys::Ucx::ucp_am_send_nbx(this, ep, id, header, header_length, buffer, count, param) }
pub unsafe fn ucx_ucp_am_recv_data_nbx(this: &ucx_sys::Ucx, worker: ucx_sys::ucp_worker_h, data_desc: *mut std::ffi::c_void, buffer: *mut std::ffi::c_void, count: usize, param: *const ucx_sys::ucp_request_param_t) -> ucx_sys::ucs_status_ptr_t { ucx_sys::Ucx::ucp_am_recv_data_nbx(this, worker, data_desc, buffer, count, param) }
pub unsafe fn ucx_ucp_am_data_release(this: &ucx_sys::Ucx, worker: ucx_sys::ucp_worker_h, data: *mut std::ffi::c_void) -> () { ucx_sys::Ucx::ucp_am_data_release(this, worker, data) }
pub unsafe fn ucx_ucp_put_nbx(this: &ucx_sys::Ucx, ep: ucx_sys::ucp_ep_h, buffer: *const std::ffi::c_void, count: usize, remote_addr: u64, rkey: ucx_sys::ucp_rkey_h, param: *const ucx_sys::ucp_request_param_t) -> ucx_sys::ucs_status_ptr_t { ucx_sys::Ucx::ucp_put_nbx(this, ep, buffer, count, remote_addr, rkey, param) }
pub unsafe fn ucx_ucp_get_nbx(this: &ucx_sys::Ucx, ep: ucx_sys::ucp_ep_h, buffer: *mut std::ffi::c_void, count: usize, remote_addr: u64, rkey: ucx_sys::ucp_rkey_h, param: *const ucx_sys::ucp_request_param_t) -> ucx_sys::ucs_status_ptr_t { ucx_sys::Ucx::ucp_get_nbx(this, ep, buffer, count, remote_addr, rkey, param) }
pub unsafe fn ucx_ucp_request_check_status(this: &ucx_sys::Ucx, request: *mut std::ffi::c_void) -> ucx_sys::ucs_status_t { ucx_sys::Ucx::ucp_request_check_status(this, request) }
pub unsafe fn ucx_ucp_request_cancel(this: &ucx_sys::Ucx, worker: ucx_sys::ucp_worker_h, request: *mut std::ffi::c_void) -> () { ucx_sys::Ucx::ucp_request_cancel(this, worker, request) }
pub unsafe fn ucx_ucp_request_free(this: &ucx_sys::Ucx, request: *mut std::ffi::c_void) -> () { ucx_sys::Ucx::ucp_request_free(this, request) }
pub unsafe fn ucx_ucp_worker_fence(this: &ucx_sys::Ucx, worker: ucx_sys::ucp_worker_h) -> ucx_sys::ucs_status_t { ucx_sys::Ucx::ucp_worker_fence(this, worker) }
pub unsafe fn ucx_ucp_worker_flush_nbx(this: &ucx_sys::Ucx, worker: ucx_sys::ucp_worker_h, param: *const ucx_sys::ucp_request_param_t) -> ucx_sys::ucs_status_ptr_t { ucx_sys::Ucx::ucp_worker_flush_nbx(this, worker, param) }
pub unsafe fn ucx_ucp_ep_query(this: &ucx_sys::Ucx, ep: ucx_sys::ucp_ep_h, attr: *mut ucx_sys::ucp_ep_attr_t) -> ucx_sys::ucs_status_t { ucx_sys::Ucx::ucp_ep_query(this, ep, attr) }
pub fn ucx_ucp_memh_pack(this: &ucx_sys::Ucx) -> Option<unsafe extern "C" fn(ucx_sys::ucp_mem_h, *const ucx_sys::newer::ucp_memh_pack_params_t, *mut *mut std::ffi::c_void, *mut usize) -> ucx_sys::ucs_status_t> { ucx_sys::Ucx::ucp_memh_pack(this) }
pub fn ucx_ucp_memh_buffer_release(this: &ucx_sys::Ucx) -> Option<unsafe extern "C" fn(*mut std::ffi::c_void, *const ucx_sys::newer::ucp_memh_buffer_release_params_t)> { ucx_sys::Ucx::ucp_memh_buffer_release(this) }
pub fn ucx_ucp_rkey_compare(this: &ucx_sys::Ucx) -> Option<unsafe extern "C" fn(ucx_sys::ucp_worker_h, ucx_sys::ucp_rkey_h, ucx_sys::ucp_rkey_h, *const ucx_sys::newer::ucp_rkey_compare_params_t, *mut std::ffi::c_int) -> ucx_sys::ucs_status_t> { ucx_sys::Ucx::ucp_rkey_compare(this) }
pub fn ucx_ucs_debug_disable_signal(this: &ucx_sys::Ucx) -> Option<unsafe extern "C" fn(std::ffi::c_int)> { ucx_sys::Ucx::ucs_debug_disable_signal(this) }
pub fn ucx_ucs_global_opts_set_value(this: &ucx_sys::Ucx) -> Option<unsafe extern "C" fn(*const std::ffi::c_char, *const std::ffi::c_char) -> ucx_sys::ucs_status_t> { ucx_sys::Ucx::ucs_global_opts_set_value(this) }
pub unsafe fn ucx_ucp_init(this: &ucx_sys::Ucx, params: *const ucx_sys::ucp_params_t, config: *const ucx_sys::ucp_config_t, context: *mut ucx_sys::ucp_context_h) -> ucx_sys::ucs_status_t { ucx_sys::Ucx::ucp_init(this, params, config, context) }
pub const fn ucp_dt_make_contig(element_size: usize) -> ucx_sys::ucp_datatype_t { ucx_sys::ucp_dt_make_contig(element_size) }
pub const fn ucp_dt_make_iov() -> ucx_sys::ucp_datatype_t { ucx_sys::ucp_dt_make_iov() }
