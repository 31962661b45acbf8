"""What people read: the report, the web map, the page for marks and the QGIS project."""
