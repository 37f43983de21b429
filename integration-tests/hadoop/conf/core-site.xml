<?xml version="1.0"?>
<!-- The tests use default settings, but the shell does not start without this file. -->
<configuration/>
