//! Tests of the web page: the real program serves it beside the agent, on a simulated node whose pvedaemon answers as
//! recorded.

mod alertmanager;
mod browser;
mod commands;
mod hygiene;
mod lasting;
mod overview;
mod past;
mod play;
mod proxy;
mod rise;
mod scenarios;
mod site;
mod timeline;
